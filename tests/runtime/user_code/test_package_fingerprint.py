"""The versions of installed packages are part of the code fingerprint."""

from paxos.runtime.user_code.code_fingerprint import fingerprint_code
from tests.formation import shop


def test_fingerprint_depends_on_the_version_of_a_package_but_not_its_path(tmp_path, monkeypatch):
    def fingerprint(host, version):
        (tmp_path / host / f"tax_rates-{version}.dist-info").mkdir(parents=True)
        with monkeypatch.context() as patch:
            patch.syspath_prepend(tmp_path / host)
            return fingerprint_code({"shop": shop.machine()})

    assert fingerprint("a", "1.0") == fingerprint("b", "1.0") != fingerprint("c", "1.1")
