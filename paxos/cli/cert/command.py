"""``paxos cert``: commands to issue, renew, revoke and list mutual TLS (mTLS) certificates.

The commands are thin wrappers around ``paxos.security.authority``. They only write files and never
contact a replica; nodes reload those files automatically.
"""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from functools import wraps
from pathlib import Path
from typing import Any, NamedTuple

import click

from paxos.cli.exits import CommandError, Exit
from paxos.cli.help_examples import CommandWithExamples, GroupWithExamples
from paxos.cli.options import CONFIG_ENV_VAR, config_option, json_option, read_cluster_file
from paxos.cli.output import ERROR_STYLE, print_json, print_line, print_table, warn
from paxos.cli.styled_cell import StyledCell
from paxos.cluster import FILE_NAME, ClusterFile, dump, with_tls, write_durably
from paxos.core.errors import ConfigurationInvalid
from paxos.input.text import read_text
from paxos.net.peer_identity import WILDCARD_ID, Role, check_name
from paxos.security.authority import (
    INITIAL_ADMIN_NAME,
    TLS_MIGRATION_SETTINGS,
    Authority,
    AuthorityRefused,
    IssuedCertificate,
    make_tls_settings,
)
from paxos.security.certificates import DEFAULT_VALIDITY_DAYS, check_host
from paxos.security.credentials import EXPIRY_WARNING_S, format_date

EXAMPLES = [
    ("create a CA, and one bundle for all nodes", "paxos cert init --shared ca"),
    (
        "issue a client certificate, then copy ./alice to the client's machine",
        "paxos cert issue client alice ./alice --shared ca",
    ),
    ("renew all local certificates for another year", "paxos cert renew --shared ca"),
    ("revoke a compromised certificate", "paxos cert revoke client alice --shared ca"),
    ("list certificates and their expiry dates", "paxos cert list --shared ca"),
]


@click.group(cls=GroupWithExamples, examples=EXAMPLES, aliases={"found": "init"})
def cert() -> None:
    """Issue, renew and revoke mutual TLS (mTLS) certificates.

    These commands use the private certificate authority (CA) that `paxos cert init` created. Run
    them on the machine that has the CA key: tls/authority.key, in the --shared directory or next to
    a cluster file. A certificate identifies a node, a client, a worker, an administrator, a proxy
    in front of nodes, or an etcd gateway.
    """


class _CaContext(NamedTuple):
    """The CA that a command uses, and its cluster file unless it is shared."""

    authority: Authority
    cluster: ClusterFile | None


def authority_options(command: Callable[..., Any]) -> Callable[..., Any]:
    """Add ``--config`` and ``--shared``, which the command receives as one ``_CaContext``."""

    @click.option(
        "--shared",
        type=click.Path(file_okay=False, path_type=Path),
        metavar="DIR",
        help="The directory of a CA for nodes that start from a peer list, instead of --config.",
    )
    @config_option(required=False)
    @wraps(command)
    def with_ca(*, shared: Path | None, config_file: Path | None, **options: Any) -> Any:
        if shared is not None and config_file is not None:
            raise click.UsageError("give --config or --shared, not both")
        if shared is not None:
            return command(ca=_CaContext(Authority(shared, WILDCARD_ID), None), **options)
        if not (config_path := config_file or os.environ.get(CONFIG_ENV_VAR)):
            raise click.UsageError(
                "give --shared DIR, the directory of the CA; for a cluster file, give --config FILE"
                f" or set {CONFIG_ENV_VAR}"
            )
        cluster = read_cluster_file(Path(config_path))
        return command(
            ca=_CaContext(Authority(Path(config_path).parent, cluster.cluster), cluster), **options
        )

    return with_ca


@cert.command(
    cls=CommandWithExamples,
    examples=[
        ("create one bundle for all nodes of a peer list", "paxos cert init --shared ca"),
        ("add certificates to an unencrypted cluster that has a cluster file", "paxos cert init"),
    ],
)
@authority_options
def init(*, ca: _CaContext) -> None:
    """Create a certificate authority (CA).

    With --shared DIR, it creates a CA for nodes that start from a peer list, and two bundles:
    one for all nodes, and one for the administrator. A bundle is one file with a certificate, its
    key and the CA's certificate.

    Otherwise, use this on a cluster that `paxos init` created without --secure. It issues
    certificates for every node and one administrator, and adds them to cluster.toml. Nodes still
    accept plaintext connections until you remove `plain = true` from cluster.toml. See
    docs/reference/startup.md for how to migrate a running cluster one node at a time.
    """
    authority, cluster = ca
    if cluster is None:
        _create_shared_ca(authority)
        return
    config_file = cluster.path
    if cluster.tls is not None:
        raise CommandError(
            Exit.USAGE,
            f"{config_file} already has a [tls] table",
            "Use `paxos cert issue` to issue more certificates.",
        )
    with _translate_errors():
        authority.create(cluster.urls)
        text = with_tls(read_text(config_file), TLS_MIGRATION_SETTINGS)
        write_durably(config_file, text)
    print_line(
        f"issued node and administrator certificates in tls/, and added them to {config_file}"
    )
    print_line(
        "restart each node with this file; then remove `plain = true` and restart each again"
    )


def _create_shared_ca(authority: Authority) -> None:
    if authority.directory.exists():
        raise CommandError(
            Exit.USAGE,
            f"{authority.directory} already exists",
            "Use `paxos cert issue` to issue more certificates, or choose another directory.",
        )
    with _translate_errors():
        authority.create([WILDCARD_ID])
    print_line(f"for every node:  PAXOS_TLS_CERT={authority.path(Role.NODE, WILDCARD_ID)}")
    admin = authority.path(Role.ADMINISTRATOR, INITIAL_ADMIN_NAME)
    print_line(f"for your commands:  PAXOS_TLS_CERT={admin}")
    print_line(
        f"anyone with {authority.directory}/authority.key can join, so keep it off the nodes"
    )


def _subject_arguments(command: Callable[..., Any]) -> Callable[..., Any]:
    role = click.argument("role", type=click.Choice([each.value for each in Role]))
    return role(click.argument("name", metavar="NAME")(command))


days_option = click.option(
    "--days",
    type=click.IntRange(1, 3650),
    default=DEFAULT_VALIDITY_DAYS,
    show_default=True,
    metavar="N",
    help="Validity in days. Expiry warnings start 30 days before the end.",
)


@cert.command(
    cls=CommandWithExamples,
    examples=[
        (
            "issue a client certificate",
            "paxos cert issue client alice ./alice --shared ca",
        ),
        (
            "issue a worker certificate that is valid for ten days",
            "paxos cert issue worker press-7 ./press-7 --days 10 --shared ca",
        ),
        (
            "with a cluster file: issue a certificate for a node that has none",
            "paxos cert issue node 4 ./node-4",
        ),
        (
            "issue a certificate for an etcd gateway",
            "paxos cert issue gateway gw-1 ./gw-1 --host etcd.example.com --shared ca",
        ),
    ],
)
@_subject_arguments
@click.argument("directory", metavar="DIR", type=click.Path(file_okay=False, path_type=Path))
@click.option(
    "--host",
    "hosts",
    multiple=True,
    metavar="HOST",
    help="For a gateway: a DNS name or IP address at which clients reach it. Can be repeated. "
    "Default: the hosts of the certificate that is replaced, or else localhost, 127.0.0.1 and ::1.",
)
@days_option
@authority_options
@json_option
def issue(
    *,
    role: str,
    name: str,
    directory: Path,
    hosts: tuple[str, ...],
    days: int,
    ca: _CaContext,
    as_json: bool,
) -> None:
    """Issue a certificate for NAME into DIR.

    Copy DIR to the machine that needs it. With --shared, the result is one bundle in DIR/tls: name
    it in PAXOS_TLS_CERT there. With a cluster file, use DIR/cluster.toml there; if that file
    already exists, only the certificate is written.
    """
    if hosts and Role(role) is not Role.GATEWAY:
        raise click.UsageError("--host is only for a gateway: other roles are identified by name")
    authority = ca.authority
    with _translate_errors():
        for host in hosts:
            check_host(host)
        if ca.cluster is None:
            authority.require_valid()
            authority.path(Role(role), name, directory).parent.mkdir(parents=True, exist_ok=True)
        elif not (directory / FILE_NAME).exists():
            _create_cert_directory(ca.cluster, authority, directory, Role(role), name)
        certificate = authority.issue(Role(role), name, days, directory, hosts)
        if certificate.expires_at == authority.expiry():
            warn(
                f"this certificate expires with its CA, on {format_date(certificate.expires_at)}",
                hint="`paxos cert renew` also renews the CA.",
            )
    _print_certificate(certificate, authority.path(certificate.role, name, directory), as_json)


def _create_cert_directory(
    cluster: ClusterFile, authority: Authority, directory: Path, role: Role, name: str
) -> None:
    """Create a directory with a cluster file and the trust files for a certificate holder."""
    check_name(role, name)
    authority.require_valid()
    settings = make_tls_settings(role, name)
    directory.mkdir(parents=True, exist_ok=True)
    authority.copy_trust_files(settings, directory)
    # The outbound proxy is specific to this machine, and its URL may contain a secret.
    server_settings = replace(cluster.serving, connect_proxy="")
    write_durably(
        directory / FILE_NAME, dump(replace(cluster, tls=settings, serving=server_settings))
    )


@cert.command(
    cls=CommandWithExamples,
    examples=[
        ("renew all certificates in the directory of the CA", "paxos cert renew --shared ca"),
        (
            "renew the certificates in a client's directory",
            "paxos cert renew --in ./alice --shared ca",
        ),
    ],
)
@click.option(
    "--in",
    "directory",
    type=click.Path(exists=True, file_okay=False, path_type=Path),
    metavar="DIR",
    help="A directory created by `paxos cert issue`. Default: the directory of the CA.",
)
@days_option
@authority_options
@json_option
def renew(*, directory: Path | None, days: int, ca: _CaContext, as_json: bool) -> None:
    """Replace existing certificates and keys with new ones.

    Running processes need no restart: they present the new certificate on their next connection.
    Copy the new files to any other machine that uses them. The old certificates remain valid until
    they expire.

    If the CA's certificate would expire before the new ones, it is renewed too, for ten years and
    with the same key. This also works after it has expired.
    """
    authority = ca.authority
    with _translate_errors():
        subjects = dict.fromkeys((each.role, each.name) for each in authority.list_issued())
        local_subjects = [
            subject for subject in subjects if authority.path(*subject, directory).exists()
        ]
        if not local_subjects:
            raise CommandError(
                Exit.USAGE,
                f"{directory or authority.directory} contains no certificate of this cluster",
                "Issue one with `paxos cert issue`.",
            )
        if authority.expiry() < time.time() + days * 86_400:
            authority.renew_ca()
            warn(
                f"renewed the CA in {authority.certificate}, until"
                f" {format_date(authority.expiry())}",
                hint="Every node and client needs it: copy that file or a renewed bundle, or run "
                "`paxos cert renew --in DIR`.",
            )
        for role, name in local_subjects:
            certificate = authority.issue(role, name, days, directory)
            _print_certificate(certificate, authority.path(role, name, directory), as_json)


@cert.command(
    cls=CommandWithExamples,
    examples=[("revoke a compromised certificate", "paxos cert revoke client alice --shared ca")],
)
@_subject_arguments
@authority_options
@json_option
def revoke(*, role: str, name: str, ca: _CaContext, as_json: bool) -> None:
    """Revoke all certificates of NAME.

    Adds the certificates to tls/revoked.txt. Copy that file to the nodes. The cluster remembers
    what any node reads there, and all nodes and gateways close affected connections within seconds.
    Certificates issued to NAME later are valid.
    """
    authority = ca.authority
    with _translate_errors():
        revoked = authority.revoke(Role(role), name)
    if not revoked:
        raise CommandError(
            Exit.REFUSED,
            f"{role} {name} has no valid certificate",
            "`paxos cert list` shows all certificates.",
        )
    for each in revoked:
        if as_json:
            print_json(_certificate_fields(each) | {"state": "revoked"})
        else:
            print_line(f"revoked: {each} (was valid until {format_date(each.expires_at)})")
    if not as_json:
        print_line(f"copy {authority.revoked} to the machine of every node")
        print_line("unless a cluster.toml names it, each must run with PAXOS_TLS_REVOKED=THE_COPY")


@cert.command(
    "list",
    cls=CommandWithExamples,
    examples=[
        ("list all certificates", "paxos cert list --shared ca"),
        ("print JSON", "paxos cert list --json --shared ca"),
    ],
)
@authority_options
@json_option
def list_(*, ca: _CaContext, as_json: bool) -> None:
    """List all issued certificates and their expiry dates.

    The state "counts" means valid, "ends soon" means close to expiry, and "ended" means expired.
    """
    with _translate_errors():
        certificates = ca.authority.list_issued()
    if as_json:
        for each in certificates:
            print_json(_certificate_fields(each))
        return
    rows = [
        [
            each.role.value,
            each.name,
            format_date(each.expires_at),
            _styled_state(_certificate_state(each)),
            each.serial,
        ]
        for each in certificates
    ]
    print_table(("role", "name", "ends", "state", "serial"), rows, optional_columns=("serial",))


def _certificate_state(certificate: IssuedCertificate) -> str:
    remaining_s = certificate.expires_at - time.time()
    if certificate.revoked:
        return "revoked"
    if remaining_s <= 0:
        return "ended"
    return "ends soon" if remaining_s < EXPIRY_WARNING_S else "counts"


def _styled_state(state: str) -> str:
    return StyledCell(state, ERROR_STYLE) if state == "ends soon" else state


def _certificate_fields(certificate: IssuedCertificate) -> dict[str, Any]:
    expiry = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(certificate.expires_at))
    fields = {
        "role": certificate.role.value,
        "name": certificate.name,
        "serial": certificate.serial,
    }
    return fields | {"ends": expiry, "state": _certificate_state(certificate)}


def _print_certificate(certificate: IssuedCertificate, path: Path, as_json: bool) -> None:
    if as_json:
        print_json(_certificate_fields(certificate) | {"file": str(path)})
    else:
        print_line(f"{path}: {certificate}, until {format_date(certificate.expires_at)}")


@contextmanager
def _translate_errors() -> Iterator[None]:
    try:
        yield
    except AuthorityRefused as error:
        raise CommandError(Exit.USAGE, str(error), error.advice) from error
    except (ConfigurationInvalid, ValueError) as error:
        raise CommandError(Exit.USAGE, str(error)) from error
    except OSError as error:
        raise CommandError(Exit.USAGE, f"a file cannot be written or read: {error}") from error
