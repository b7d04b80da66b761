"""The files in ``examples/deploy``, each validated by its own tool if that is installed."""

from __future__ import annotations

import re
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest
import yaml

from tests.docs.pages import ROOT
from tests.golden.release import LATEST

DEPLOY = ROOT / "examples" / "deploy"
DIRECTORIES = (DEPLOY, ROOT / "examples" / "shop" / "deploy")


def run(tool: str, *arguments: str | Path) -> subprocess.CompletedProcess[str]:
    """Run a tool; the test is skipped where it is not installed."""
    if shutil.which(tool) is None:
        pytest.skip(f"{tool} is not installed")
    return subprocess.run(
        [tool, *arguments], capture_output=True, text=True, timeout=60, check=False
    )


def test_systemd_unit_passes_verification(tmp_path: Path) -> None:
    unit = (DEPLOY / "paxos.service").read_text()
    assert "Type=notify" in unit
    assert "/opt/paxos/bin/paxos serve" in unit
    (tmp_path / "paxos.service").write_text(unit.replace("/opt/paxos/bin/paxos", sys.executable))
    checked = run("systemd-analyze", "verify", tmp_path / "paxos.service")
    assert (checked.returncode, checked.stderr) == (0, "")


def test_sysusers_file_creates_the_service_user(tmp_path: Path) -> None:
    (tmp_path / "etc").mkdir()
    made = run("systemd-sysusers", f"--root={tmp_path}", DEPLOY / "paxos.sysusers")
    assert made.returncode == 0, made.stderr
    assert "\npaxos:" in "\n" + (tmp_path / "etc" / "passwd").read_text()


def test_dockerfile_copies_every_build_input(tmp_path: Path) -> None:
    copied = re.findall(r"^COPY (?!--)(.+) \S+$", (DEPLOY / "Dockerfile").read_text(), re.M)
    sources = " ".join(copied).split()
    assert [each for each in sources if not (ROOT / each).exists()] == []
    project = (ROOT / "pyproject.toml").read_text()
    packages = re.search(r"^packages = \[(.+)\]", project, re.M)
    assert packages is not None
    assert set(re.findall(r'"(\w+)"', packages[1])) <= set(sources)
    for name in ("readme", "license-files"):
        assert re.search(rf'^{name} = \[?"(.+?)"', project, re.M)[1] in sources


def test_compose_file_gives_each_replica_its_own_url_and_volume() -> None:
    file = yaml.safe_load((DEPLOY / "compose.yaml").read_text())
    replicas = file["services"]
    urls = [f"tcp://{name}:7001" for name in replicas]
    assert len(urls) == 3
    assert [each["environment"] for each in replicas.values()] == [
        {"PAXOS_URL": url, "PAXOS_PEERS": ",".join(urls), "PAXOS_SECRET_FILE": "/run/secrets/paxos"}
        for url in urls
    ]
    volumes = [replica["volumes"][-1].split(":")[0] for replica in replicas.values()]
    assert volumes == list(file["volumes"])


@pytest.mark.parametrize("directory", DIRECTORIES, ids=["standalone", "shop"])
def test_compose_file_mounts_the_secret_from_a_file_that_git_ignores(directory: Path) -> None:
    file = yaml.safe_load((directory / "compose.yaml").read_text())
    ((name, secret),) = file["secrets"].items()
    for replica in file["services"].values():
        assert replica["secrets"] == [name]
        assert replica["environment"]["PAXOS_SECRET_FILE"] == f"/run/secrets/{name}"
    assert Path(secret["file"]).parent == Path("private")
    assert "/private/" in (directory / ".gitignore").read_text().splitlines()


def test_pod_needs_its_secret_and_can_read_it_and_be_reached_before_it_is_ready() -> None:
    service, _, replicas = yaml.safe_load_all((DEPLOY / "kubernetes.yaml").read_text())
    pod = replicas["spec"]["template"]["spec"]
    (container,) = pod["containers"]
    (path,) = (Path(e["value"]) for e in container["env"] if e["name"] == "PAXOS_SECRET_FILE")
    (mount,) = (m for m in container["volumeMounts"] if Path(m["mountPath"]) == path.parent)
    (volume,) = (each for each in pod["volumes"] if each["name"] == mount["name"])
    assert volume["secret"] == {"secretName": "paxos-secret", "defaultMode": 0o440}
    assert pod["securityContext"]["fsGroup"]
    assert f"--from-file=private/{path.name}\n" in (ROOT / "docs/operate/deploy.md").read_text()
    assert replicas["spec"]["podManagementPolicy"] == "Parallel"
    assert service["spec"]["publishNotReadyAddresses"]


@pytest.mark.parametrize("directory", DIRECTORIES, ids=["standalone", "shop"])
def test_no_file_has_a_secret_allows_plaintext_or_bootstraps(directory: Path) -> None:
    for path in filter(Path.is_file, directory.iterdir()):
        code = re.sub(r"(?m)(^|\s)#.*", "", path.read_text())
        assert not re.findall(r"PAXOS_SECRET\b|PAXOS_PLAINTEXT|bootstrap|kind: Secret", code), path


def test_compose_file_passes_docker_validation() -> None:
    if run("docker-compose", "version", "--short").stdout.startswith("1."):
        pytest.skip("docker-compose 1 does not know the present format: it wants 2")
    checked = run("docker-compose", "-f", DEPLOY / "compose.yaml", "config", "--quiet")
    assert checked.returncode == 0, checked.stderr


def test_kubernetes_manifest_has_disruption_budget_and_valid_probes() -> None:
    documents = list(yaml.safe_load_all((DEPLOY / "kubernetes.yaml").read_text()))
    by_kind: dict[str, Any] = {each["kind"]: each for each in documents}
    assert set(by_kind) == {"Service", "PodDisruptionBudget", "StatefulSet"}
    replicas = by_kind["StatefulSet"]["spec"]
    pod = replicas["template"]
    labels = pod["metadata"]["labels"]
    assert by_kind["PodDisruptionBudget"]["spec"] == {
        "maxUnavailable": 1,
        "selector": {"matchLabels": labels},
    }
    assert by_kind["Service"]["spec"]["selector"] == labels == replicas["selector"]["matchLabels"]
    assert replicas["serviceName"] == by_kind["Service"]["metadata"]["name"]
    assert replicas["updateStrategy"] == {"type": "OnDelete"}
    (container,) = pod["spec"]["containers"]
    ports = {port["name"]: port["containerPort"] for port in container["ports"]}
    assert ports == {"paxos": 7001, "http": 9101}
    for probe, path in {"startup": "healthz", "liveness": "healthz", "readiness": "readyz"}.items():
        assert container[f"{probe}Probe"]["httpGet"] == {"path": f"/{path}", "port": "http"}
    assert container["readinessProbe"]["initialDelaySeconds"] >= 40  # outlasts a DNS cache
    volumes = [*pod["spec"]["volumes"], *(v["metadata"] for v in replicas["volumeClaimTemplates"])]
    mounted = {mount["name"] for mount in container["volumeMounts"]}
    assert mounted == {volume["name"] for volume in volumes}


@pytest.mark.slow
def test_kubernetes_manifest_passes_schema_validation() -> None:
    import kubernetes_validate

    *others, replicas = yaml.safe_load_all((DEPLOY / "kubernetes.yaml").read_text())
    for document in (*others, replicas):
        kubernetes_validate.validate(document, "1.34", strict=True)
    replicas["spec"]["replica"] = 3
    with pytest.raises(kubernetes_validate.ValidationError):
        kubernetes_validate.validate(replicas, "1.34", strict=True)


def test_prometheus_config_passes_promtool() -> None:
    checked = run("promtool", "check", "config", DEPLOY / "prometheus.yaml")
    assert checked.returncode == 0, checked.stdout + checked.stderr


def test_replicas_in_compose_start_again_after_a_reboot() -> None:
    services = yaml.safe_load((DEPLOY / "compose.yaml").read_text())["services"]
    policies = {each.get("restart") for name, each in services.items() if name.startswith("node-")}
    assert policies == {"unless-stopped"}


def test_kubernetes_pins_the_image_to_this_release() -> None:
    version = re.search(r'(?m)^version = "(.+)"', (ROOT / "pyproject.toml").read_text())[1]
    images = re.findall(r"image: (\S+)", (DEPLOY / "kubernetes.yaml").read_text())
    assert images == [f"multipaxos:{version}"]
    assert f"docker build -t {images[0]} " in (DEPLOY / "Dockerfile").read_text()


def test_manifest_keeps_the_urls_and_immutable_fields_of_existing_clusters() -> None:
    def identity(text: bytes) -> list[Any]:
        *_, replicas = yaml.safe_load_all(text)
        spec = replicas["spec"]
        (container,) = spec.pop("template")["spec"]["containers"]
        variables = {each["name"]: each.get("value") for each in container["env"]}
        return [replicas, *(variables[f"PAXOS_{name}"] for name in ("DATA", "URL", "PEERS"))]

    released = (LATEST.source / "examples/deploy/kubernetes.yaml").read_bytes()
    assert identity((DEPLOY / "kubernetes.yaml").read_bytes()) == identity(released)


def test_unit_and_its_environment_file_both_name_the_data_directory() -> None:
    # `paxos doctor` reads only the file, and an installed file may be older than the unit.
    assert "\nPAXOS_DATA=/var/lib/paxos\n" in (DEPLOY / "paxos.env").read_text()
    assert "\nEnvironment=PAXOS_DATA=/var/lib/paxos\n" in (DEPLOY / "paxos.service").read_text()
