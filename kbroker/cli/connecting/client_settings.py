"""Builds `ClientSettings` (addresses, TLS and credentials) from flags and from a Kafka client.properties file.

This module reads the files that the user specifies. Its error messages never contain a value that may be secret.
"""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from kbroker.cli.connecting.indirect_options import jaas_line, resolved
from kbroker.cli.connecting.login_scope import BOOTSTRAP_VARIABLE, check_bootstrap_variable, login_variables
from kbroker.cli.connecting.profiles import Choice, Profiles, exposure_of
from kbroker.client.changes import Changes
from kbroker.client.commands import ADMIN_FILE, DEFAULT_CLUSTER, ClusterCommands
from kbroker.client.connection import CLIENT_ID, Address
from kbroker.client.errors import ClientError
from kbroker.client.options import EFFECTIVE, READ_ONLY, REGISTRY_FAMILIES, VERIFICATION, is_known, meant_by
from kbroker.client.settings import ClientSettings
from kbroker.client.shell import shell_line
from kbroker.text.bootstrap import PROTOCOLS, Servers, parse_servers

if TYPE_CHECKING:
    from kbroker.client.sasl import Credentials

DEFAULT_SERVERS = "localhost"
BOOTSTRAP = "bootstrap.servers"
LIBRDKAFKA_BOOTSTRAP = "metadata.broker.list"
PASSWORD_VARIABLE, PASSWORD_FILE_VARIABLE = "KBROKER_PASSWORD", "KBROKER_PASSWORD_FILE"
PEM = "PEM"
# A larger file was probably specified by mistake. Even a system's complete CA bundle is only about 250 KB.
FILE_BYTES_MAX = 4 << 20
NAME_SHOWN_MAX = 60
# The endings of PEM header lines. Only the ending is matched, because there are variants such as RSA PRIVATE KEY.
PRIVATE_KEY, CERTIFICATE = "PRIVATE KEY-----", "CERTIFICATE-----"
# The options that contain PEM text. Error messages hide their values, because ssl.keystore.key is a secret.
PEM_TEXTS = ("ssl.keystore.key", "ssl.keystore.certificate.chain", "ssl.truststore.certificates")
# If any of these options is set, the properties define the login and the JAAS file is not read.
_OWN_LOGIN = (
    "sasl.jaas.config",
    "sasl.username",
    "sasl.oauthbearer.client.id",
    "sasl.oauthbearer.client.credentials.client.id",
)

# A password prompt. It is called with a description of the cluster and the user name, and returns the password.
AskPassword = Callable[[str, str], str]


def build_settings(
    *,
    bootstrap: str | None,
    properties: Mapping[str, str],
    tls: bool,
    ca: Path | None,
    cert: Path | None,
    key: Path | None,
    sasl_user: str | None = None,
    sasl_mechanism: str | None = None,
    file: Path | None = None,
    origin: str = "",
    by_variable: bool = False,
    environment: Mapping[str, str] = os.environ,
    is_mirror_source: bool = False,
    ask_password: AskPassword | None = None,
) -> ClientSettings:
    """Build the client settings from the flags and from the `properties` that were read from `file`. Flags take precedence.

    `by_variable` means that `bootstrap` came from KBROKER_BOOTSTRAP instead of -b. `origin` replaces the file's path in
    confirmation prompts and error messages.
    """
    if LIBRDKAFKA_BOOTSTRAP in properties:
        properties = {BOOTSTRAP: properties[LIBRDKAFKA_BOOTSTRAP], **properties}
    if file is not None:
        _check_names(properties, file, addressed=bootstrap is not None)
    general = ("security.protocol", "client.id", *([BOOTSTRAP] if bootstrap is None else []))
    properties = {**properties, **resolved(properties, general, environment)}
    servers = _servers(
        bootstrap, properties, file, BOOTSTRAP_VARIABLE if by_variable else "--bootstrap-server"
    )
    if by_variable:
        with suppress(ClientError):  # the check reports an unresolved placeholder as a different address
            properties = {**properties, **resolved(properties, (BOOTSTRAP,), environment)}
        check_bootstrap_variable(servers, properties.get(BOOTSTRAP, ""), file)
    protocol = properties.get("security.protocol", "PLAINTEXT").strip().upper()
    if protocol not in PROTOCOLS:
        raise ClientError(
            f"security.protocol={protocol} is not supported. Choose from {', '.join(PROTOCOLS)}"
        )
    protocols = (protocol, servers.protocol or "")
    has_sasl = sasl_user is not None or sasl_mechanism or any(each.startswith("SASL") for each in protocols)
    has_tls = tls or any(each.endswith("SSL") for each in protocols) or any((ca, cert, key))
    options, typed = _tls_options(properties, environment, has_tls=has_tls, ca=ca, cert=cert, key=key)
    identification = options.get("ssl.endpoint.identification.algorithm", "https")
    is_of_file = bootstrap is None and file is not None and BOOTSTRAP in properties
    origin = origin or str(file)
    settings = ClientSettings(
        bootstrap=tuple(Address(*each) for each in servers.addresses),
        client_id=properties.get("client.id", CLIENT_ID),
        tls=has_tls,
        check_host=identification.strip().lower() not in ("", "none"),
        check_certificate=not has_tls or ca is not None or _checks_certificate(properties),
        ssl_options=options,
        typed=typed,
        notice=_profile_notice(servers, environment) if by_variable and file is None else "",
        overridden="" if by_variable or is_of_file else _overridden(servers, properties, file, environment),
        origin=BOOTSTRAP_VARIABLE if by_variable else origin if is_of_file else "",
        changes=Changes(origin if is_read_only(properties, file) else ""),
        tls_files=_tls_files(properties, {"--ca": ca, "--cert": cert, "--key": key}, file) if has_tls else {},
    )
    # Commands that messages suggest must reach the same cluster. They need -b with the addresses from `properties` if the
    # properties did not come from a file, or if KBROKER_BOOTSTRAP could conflict with the file.
    needs_flag = (
        bootstrap is None and BOOTSTRAP in properties and (file is None or BOOTSTRAP_VARIABLE in environment)
    )
    flags = {
        "-b": settings.servers if needs_flag else None if by_variable else bootstrap,
        "--command-config": file,
        "--tls": tls or (needs_flag and has_tls),
        "--ca": ca,
        "--cert": cert,
        "--key": key,
        "--sasl-user": sasl_user,
        "--sasl-mechanism": sasl_mechanism,
    }
    settings = replace(settings, commands=_commands(settings, flags, is_secured=bool(has_tls or has_sasl)))
    try:
        settings = replace(settings, registry_options=resolved(properties, REGISTRY_FAMILIES, environment))
    except ClientError as error:
        settings = replace(settings, registry_fault=str(error))
    if not has_sasl:
        return settings
    variables = login_variables(environment, is_mirror_source=is_mirror_source)
    login = _login_options(properties, sasl_user, sasl_mechanism, environment)
    login |= _jaas_login(login, variables)
    ask = ask_password and partial(ask_password, settings.target)
    return replace(settings, sasl=_credentials(login, sasl_user, variables, ask))


def settings_of_profile(
    choice: Choice, *, ask_password: AskPassword | None = None, is_mirror_source: bool = False
) -> ClientSettings:
    """Return the client settings of a profile. Flags and KBROKER_BOOTSTRAP cannot override its addresses."""
    origin = f"profile {choice.name}"
    properties = load_properties(choice.file, f"the {origin} in")
    if not properties.get(BOOTSTRAP, properties.get(LIBRDKAFKA_BOOTSTRAP)):
        _check_names(properties, choice.file, addressed=False)
        raise ClientError(f"{choice.file} does not specify a cluster. Add {BOOTSTRAP}=HOST:PORT to the file")
    settings = build_settings(
        bootstrap=None,
        properties=properties,
        tls=False,
        ca=None,
        cert=None,
        key=None,
        file=choice.file,
        origin=origin,
        ask_password=ask_password,
        is_mirror_source=is_mirror_source,
    )
    servers, variable = settings.servers, os.environ.get(BOOTSTRAP_VARIABLE, "")
    lines = [exposure_of(choice.file)]
    if not choice.is_typed:
        lines.append(f"using {origin}: {servers}{', read-only' if settings.changes.read_only_by else ''}")
    elif variable not in ("", servers):
        lines.append(f"--profile overrides {BOOTSTRAP_VARIABLE}: connecting to {servers}, not {variable}")
    notice = "\n".join(filter(None, lines))
    commands = _commands(
        settings,
        {"--profile": choice.name} if choice.is_typed or choice.by_variable else {},
        is_secured=settings.tls or settings.sasl is not None,
    )
    return replace(
        settings, profile=choice.name, is_profile_typed=choice.is_typed, notice=notice, commands=commands
    )


def secured_profile_for(addresses: Sequence[Address]) -> str | None:
    """Return the first profile with TLS or SASL that has one of these bootstrap servers."""
    store, names = Profiles(), []
    with suppress(ClientError):
        names = store.names()
    for name in names:
        with suppress(ClientError, ValueError):
            properties = load_properties(store.file_of(name))
            is_secured = properties.get("security.protocol", "PLAINTEXT").upper() != "PLAINTEXT"
            if is_secured and set(parse_servers(properties.get(BOOTSTRAP, "")).addresses).intersection(
                addresses
            ):
                return name
    return None


def has_backslash_in_password(file: Path) -> bool:
    """Return whether the file's sasl.password contains a backslash, which kcat and Java read differently."""
    with suppress(OSError):
        if file.is_file():  # A pipe cannot be read a second time.
            return re.search(rb"(?m)^[ \t]*sasl\.password\b.*\\", file.read_bytes()) is not None
    return False


def _commands(settings: ClientSettings, flags: Mapping[str, object], *, is_secured: bool) -> ClusterCommands:
    """Return a builder for the kbroker commands that messages suggest. The commands repeat the connection `flags`.

    The flags may contain the user's login, so commands that are meant for an administrator repeat only the addresses. If
    `is_secured`, those commands also get a placeholder for the administrator's own login and TLS settings.
    """
    if not (is_secured or any(flags.values())):
        return DEFAULT_CLUSTER
    without_login = {"-b": settings.servers, "--command-config": is_secured and ADMIN_FILE}
    return ClusterCommands(_words(flags), _words(without_login))


def _words(flags: Mapping[str, object]) -> tuple[str, ...]:
    given = ([flag] if value is True else [flag, str(value)] for flag, value in flags.items() if value)
    return tuple(word for words in given for word in words)


def is_read_only(properties: Mapping[str, str], file: Path | None) -> bool:
    """Return whether the properties make the connection read-only.

    Raises ClientError if the read-only option is misspelled or invalid, because ignoring the mistake would allow
    changes.
    """
    for name in properties.keys() - {READ_ONLY}:
        letters = "".join(filter(str.isalpha, name.lower()))
        if (
            letters == "readonly"
            or (letters.startswith("kbroker") and "only" in letters)
            or meant_by(name) == READ_ONLY
        ):
            raise ClientError(f"{file}: {_short(name)} is not a valid option. Did you mean {READ_ONLY}=true?")
    value = properties.get(READ_ONLY, "false")
    if value.lower() not in ("true", "false"):
        raise ClientError(
            f"{file}: {READ_ONLY} is {_short(value)}. Expected true or false, with nothing after it"
        )
    return value.lower() == "true"


def _checks_certificate(properties: Mapping[str, str]) -> bool:
    """Tell whether the broker's certificate is verified. Only librdkafka's spellings of false turn that off."""
    value = properties.get(VERIFICATION, "true").lower()
    if value != "false" and "false" in value:
        raise ClientError(
            f"{VERIFICATION} is {_short(value)}. Expected true or false, with nothing around it"
        )
    return value not in ("false", "f", "0")


def _tls_options(
    properties: Mapping[str, str],
    environment: Mapping[str, str],
    *,
    has_tls: bool,
    ca: Path | None,
    cert: Path | None,
    key: Path | None,
) -> tuple[dict[str, str], dict[str, str]]:
    """Return the Java-style ssl.* options, and a map from option names to the flags or options that the user typed.

    Error messages use the map to refer to each setting as the user wrote it.
    """
    options = {name: value for name, value in properties.items() if name.startswith("ssl.")}
    try:
        options = resolved(properties, ("ssl.",), environment)
    except ClientError:
        if has_tls:
            raise
    typed: dict[str, str] = {}
    if ca is not None:
        options.pop("ssl.truststore.location", None)
        options |= {"ssl.truststore.type": PEM, "ssl.truststore.certificates": _authorities(ca)}
        typed["ssl.truststore.certificates"] = f"--ca {ca}"
    elif has_tls:
        options |= _librdkafka_truststore(options, typed)
    own = [(flag, path) for flag, path in (("--cert", cert), ("--key", key)) if path is not None]
    if own:
        options.pop("ssl.keystore.location", None)
        options |= _own_pair(own)
        typed["ssl.keystore.key and ssl.keystore.certificate.chain"] = " and ".join(
            f"{flag} {path}" for flag, path in own
        )
        typed["ssl.key.password"] = "ssl.key.password in the --command-config file"
    elif has_tls:
        options |= _librdkafka_keystore(options, typed)
    return options, typed


def _tls_files(
    properties: Mapping[str, str], flags: Mapping[str, Path | None], file: Path | None
) -> dict[str, Path]:
    """Return the file flags, with absolute paths, that another command needs to use the same TLS settings."""
    has_options = any(name.startswith(("ssl.", VERIFICATION)) for name in properties)
    given = {"--command-config": file if has_options and file and file.is_file() else None, **flags}
    return {flag: path.absolute() for flag, path in given.items() if path is not None}


def _librdkafka_truststore(options: Mapping[str, str], typed: dict[str, str]) -> dict[str, str]:
    """Translate librdkafka's ssl.ca.* and ssl.crl.location to Java's truststore options.

    `typed` is updated with the librdkafka name of each translated option, for error messages.

    The location "probe" means the system's CAs, so it needs no option.
    """
    location = options.get("ssl.ca.location", "").strip()
    if options.get("ssl.truststore.location") or options.get("ssl.truststore.certificates"):
        return {}
    if location == "probe" or not (location or options.get("ssl.ca.pem")):
        return {}
    is_folder = os.path.isdir(location)
    if location and not is_folder and not options.get("ssl.crl.location"):
        typed["ssl.truststore.location"] = "ssl.ca.location"
        return {"ssl.truststore.type": PEM, "ssl.truststore.location": location}
    typed["ssl.truststore.certificates"] = "ssl.ca.*"
    text = _authorities_in_folder(location) if is_folder else _librdkafka_pem(options, "ssl.ca")
    text += _librdkafka_pem(options, "ssl.crl")
    return {"ssl.truststore.type": PEM, "ssl.truststore.certificates": text}


def _authorities_in_folder(folder: str) -> str:
    """Return the certificates that OpenSSL finds in a folder: only those named by the hash of their subject."""
    try:
        paths = sorted(
            path for path in Path(folder).iterdir() if re.fullmatch(r"[0-9a-f]{8}\.\d+", path.name)
        )
    except OSError as error:
        raise ClientError(f"ssl.ca.location={folder} cannot be read: {error.strerror}") from None
    # Skip unreadable entries, because a removed certificate often leaves a dangling symbolic link.
    texts = [_read(path, "ssl.ca.location") for path in paths if os.access(path, os.R_OK)]
    if not texts:
        raise ClientError(
            f"ssl.ca.location={folder} is a directory, but contains no readable certificates with "
            "OpenSSL's hashed file names. Specify the CA file, set ssl.ca.location=probe to use the "
            "system's CAs, or run "
            f"`{shell_line(['openssl', 'rehash', str(folder)])}`"
        )
    return "\n".join(texts)


def _librdkafka_keystore(options: Mapping[str, str], typed: dict[str, str]) -> dict[str, str]:
    """Translate librdkafka's ssl.certificate.* and ssl.key.* to Java's keystore options.

    `typed` is updated with the librdkafka name of each translated option, for error messages.
    """
    if options.get("ssl.keystore.location") or options.get("ssl.keystore.key"):
        return {}
    chain, key = _librdkafka_pem(options, "ssl.certificate"), _librdkafka_pem(options, "ssl.key")
    if not (chain or key):
        return {}
    typed["ssl.keystore.key and ssl.keystore.certificate.chain"] = "ssl.key.* and ssl.certificate.*"
    return {
        "ssl.keystore.type": PEM,
        "ssl.keystore.certificate.chain": chain or key,
        "ssl.keystore.key": key or chain,
    }


def _librdkafka_pem(options: Mapping[str, str], prefix: str) -> str:
    option = f"{prefix}.location"
    if not (location := options.get(option, "").strip()):
        return options.get(f"{prefix}.pem", "")
    text = _read(Path(location), option)
    if "-----BEGIN " not in text:
        raise ClientError(f"{option}={location} is not in PEM format. Convert it with openssl")
    return text


def _login_options(
    properties: Mapping[str, str], user: str | None, mechanism: str | None, environment: Mapping[str, str]
) -> dict[str, str]:
    """Return the SASL options. Flags take precedence over the properties."""
    # An empty value usually comes from an unset shell variable, so do not fall back to the file's user.
    if user == "":
        raise ClientError("--sasl-user is empty. Specify a name, or omit the option")
    try:
        options = {**properties, **resolved(properties, ("sasl.", "https."), environment)}
    except ClientError:
        if user is None:
            raise
        # --sasl-user replaces the file's login, so drop the options with placeholders instead of failing. They may
        # refer to another user's secret.
        options = {name: value for name, value in properties.items() if "${" not in value}
    flags = {"sasl.username": user, "sasl.mechanism": mechanism}
    return options | {name: value for name, value in flags.items() if value}


def _jaas_login(options: Mapping[str, str], variables: Mapping[str, str]) -> dict[str, str]:
    """Return sasl.jaas.config from the JAAS file in KAFKA_OPTS, unless the options have a login of their own."""
    if any(map(options.get, _OWN_LOGIN)):
        return {}
    named = (options.get("sasl.mechanism") or options.get("sasl.mechanisms", "")).strip().upper()
    line = jaas_line(named, variables)
    return {"sasl.jaas.config": line} if line else {}


def _credentials(
    options: dict[str, str], user: str | None, variables: Mapping[str, str], ask: Callable[[str], str] | None
) -> Credentials:
    """Return the SASL credentials.

    If --sasl-user is set or the options have no password, the password comes from KBROKER_PASSWORD,
    KBROKER_PASSWORD_FILE or `ask`, in that order.
    """
    from kbroker.client.sasl import credentials_of

    file = None
    if user or not options.keys() & {"sasl.password", "sasl.jaas.config"}:
        password = variables.get(PASSWORD_VARIABLE)
        if not password and (name := variables.get(PASSWORD_FILE_VARIABLE)):
            file = Path(name)
        elif not password and ask and options.get("sasl.username"):
            password = ask(options["sasl.username"])
        if password:
            options = options | {"sasl.password": password}
    return credentials_of(options, file)


def _check_names(properties: Mapping[str, str], file: Path, *, addressed: bool) -> None:
    """Reject misspelled option names, and quoted values, since a properties file treats quotes as part of the value.

    If misspellings were ignored, the client would connect in plaintext (security.protocol) or to localhost
    (bootstrap.servers). `addressed` means that the address was specified elsewhere, so a misspelled bootstrap.servers is
    tolerated.
    """
    for name, value in properties.items():
        meant = meant_by(name)
        if meant is not None and meant not in properties and not (addressed and meant == BOOTSTRAP):
            raise ClientError(f"{file}: {_short(name)} is not a Kafka client option. Did you mean {meant}?")
        quoted = len(value) > 1 and value[0] in "\"'" and value[0] == value[-1]
        if quoted and name in EFFECTIVE and name != BOOTSTRAP and "password" not in name:
            shown = "[hidden]" if name in (*PEM_TEXTS, "sasl.jaas.config") else value
            raise ClientError(
                f"{file}: the quotes around {name}={shown} are read as part of the value. Remove them"
            )


def _servers(given: str | None, properties: Mapping[str, str], file: Path | None, by: str) -> Servers:
    """Parse the bootstrap servers from `given`, else from the properties, else use localhost.

    `by` is the flag or variable that supplied `given`, for error messages.
    """
    if given is None:
        if file is not None and not properties.get(BOOTSTRAP):
            _check_means_no_cluster(properties, file)
        given, by = properties.get(BOOTSTRAP, DEFAULT_SERVERS), f"{file}: {BOOTSTRAP}"
    # An empty value usually comes from an unset shell variable, so do not fall back to localhost.
    elif not given.strip():
        raise ClientError(f"{by} is empty. Specify HOST:PORT, or omit it to use localhost:9092")
    try:
        return parse_servers(given)
    except ValueError as error:
        raise ClientError(f"{by}: {error}") from None


def _check_means_no_cluster(properties: Mapping[str, str], file: Path) -> None:
    """Reject a file that seems meant to specify a cluster but has no address, instead of connecting to localhost.

    A file with only other valid client options, such as TLS settings, may be used with the default address.
    """
    cure = f"Add {BOOTSTRAP}=HOST:PORT to the file, or pass -b HOST:PORT"
    if BOOTSTRAP in properties:
        raise ClientError(f"{file}: {BOOTSTRAP} is empty. {cure}")
    if not properties and str(file) != os.devnull:
        raise ClientError(f"{file} contains no options, so it does not specify a cluster. {cure}")
    stranger = next((name for name in properties if not is_known(name)), None)
    if stranger is not None:
        raise ClientError(
            f"{file} has no {BOOTSTRAP}, and {_short(stranger)} is not a Kafka client option. {cure}"
        )


def _profile_notice(servers: Servers, environment: Mapping[str, str]) -> str:
    """Return a notice if KBROKER_BOOTSTRAP overrides a profile, or else an empty string."""
    with suppress(ClientError):
        if profile := Profiles(environment).in_effect():
            used = ",".join(str(Address(*each)) for each in servers.addresses)
            return f"{BOOTSTRAP_VARIABLE} overrides profile {profile}: connecting to {used}"
    return ""


def _overridden(
    servers: Servers, properties: Mapping[str, str], file: Path | None, environment: Mapping[str, str]
) -> str:
    """Return text that names KBROKER_BOOTSTRAP, the file, or both, if their bootstrap servers differ from `servers`."""
    named = {BOOTSTRAP_VARIABLE: environment.get(BOOTSTRAP_VARIABLE), str(file): properties.get(BOOTSTRAP)}
    return " and ".join(source for source, text in named.items() if _differs(text, servers))


def _differs(named: str | None, servers: Servers) -> bool:
    try:
        return bool(named) and {*parse_servers(named or "").addresses} != {*servers.addresses}
    except ValueError:
        return True


def _short(name: str) -> str:
    """Quote and shorten an option name for a message, because the wrong file can contain arbitrary text.

    A line that may contain a secret is identified only by its number.
    """
    from kbroker.config.properties import STRAY

    if name.startswith(STRAY):
        return f"line {name.removeprefix(STRAY)}"
    return repr(name if len(name) <= NAME_SHOWN_MAX else name[:NAME_SHOWN_MAX] + "...")


def _authorities(ca: Path) -> str:
    """Return the PEM text of the --ca file. Raises ClientError if it contains no certificate."""
    text = _read(ca, "--ca")
    if CERTIFICATE in text:
        return text
    cure = "Specify the CA certificate file"
    if "-----BEGIN " not in text:  # probably a Java truststore or a DER certificate
        cure = (
            "For a Java truststore, set ssl.truststore.location in the --command-config file. To convert a DER "
            f"certificate, run `openssl x509 -in {ca} -out {ca}.pem`"
        )
    raise ClientError(f"--ca {ca} contains no PEM certificate. {cure}")


def _own_pair(given: Sequence[tuple[str, Path]]) -> dict[str, str]:
    """Return the keystore options for the client certificate and its key.

    `given` has the flag and path of --cert, --key or both. A single file must contain both the certificate and the key.
    """
    (chain_flag, chain_path), (key_flag, key_path) = given[0], given[-1]
    alone = len(given) == 1
    if alone and key_flag == "--key" and not key_path.exists():
        from kbroker.cli.advice.kafka_hints import hint_for_key

        raise ClientError(
            f"--key expects a TLS private key file, but {key_path} is not a file; {hint_for_key()}"
        )
    chain, key = _read(chain_path, chain_flag), _read(key_path, key_flag)
    if PRIVATE_KEY not in key:
        cure = ". Pass the key with --key FILE" if alone and key_flag == "--cert" else ""
        raise ClientError(f"{key_flag} {key_path} contains no PEM private key{cure}")
    if CERTIFICATE not in chain:
        cure = ". Pass the certificate with --cert FILE" if alone and chain_flag == "--key" else ""
        raise ClientError(f"{chain_flag} {chain_path} contains no PEM certificate{cure}")
    return {
        "ssl.keystore.type": PEM,
        "ssl.keystore.certificate.chain": chain,
        "ssl.keystore.key": key,
    }


def load_properties(path: Path | None, flag: str = "--command-config") -> dict[str, str]:
    """Return the options in a properties file, or an empty dict if `path` is None. `flag` is used in error messages."""
    if path is None:
        return {}
    from kbroker.config.properties import STRAY, may_be_secret, parse_lines
    from kbroker.errors import StartError

    try:
        entries = parse_lines(read_file(path, flag), str(path))
    except StartError as error:
        raise ClientError(str(error)) from None
    if next(iter(entries), "").startswith("{"):
        raise ClientError(f"{flag} {path} is JSON. Use one NAME=VALUE line for each option, without quotes")
    return {
        f"{STRAY}{line}" if may_be_secret(name, value) else name: value
        for name, (value, line) in entries.items()
    }


def _read(path: Path, flag: str) -> str:
    """Return the text of a PEM file, tolerating comments in any encoding."""
    from kbroker.security.certificates import plain_pem

    try:
        return plain_pem(read_file(path, flag)).decode("utf-8-sig", "replace")
    except ValueError as error:
        raise ClientError(f"{flag} {path} is {error}") from None


def read_file(path: Path, flag: str) -> bytes:
    """Read a file of at most `FILE_BYTES_MAX` bytes. Error messages refer to the file by `flag`."""
    from kbroker.config.text import read_small
    from kbroker.errors import StartError

    try:
        return read_small(str(path), bytes_max=FILE_BYTES_MAX)
    except StartError as error:
        raise ClientError(f"{flag} {error}") from None
