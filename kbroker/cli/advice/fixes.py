"""Formats client errors for the command line, adding a suggested fix in terms of flags and subcommands."""

from __future__ import annotations

import re

from kbroker.cli.advice.grants import command_to_grant
from kbroker.cli.advice.proposals import Invocation, current_invocation
from kbroker.client.errors import SENTENCES, Cause, ClientError, CreationDenied, TopicError
from kbroker.config.protected_topics import PROTECTION_OPTION
from kbroker.errors import ErrorCode, KafkaError
from kbroker.model import DECOMPRESSED_MAX_OPTION

_GIVE_CERTIFICATE = "pass a certificate with --cert FILE, and add --key FILE if the key is in a separate file"
ADD_NAME = "or add this name to the certificate's subjectAltName"
CUT_OFF = (
    "A broker that is cut off from the controller also closes connections. In that case, start the missing "
    "voters"
)

# The suggested fix for each cause. `fix_of` replaces {} with the error's detail, or with a command built from it.
FIXES = {
    Cause.TLS_EXPECTED: f"if it is a TLS listener, pass --tls. {CUT_OFF}",
    Cause.TLS_UNEXPECTED: (
        "if the listener does not use TLS, remove --tls and the options that imply it (--ca, --cert and --key)"
    ),
    Cause.SILENT_WITHOUT_TLS: "check whether the broker is hung. If this is a TLS listener, pass --tls",
    Cause.CLOSED_AFTER_HANDSHAKE: f"if the broker requires a client certificate, {_GIVE_CERTIFICATE}. {CUT_OFF}",
    # Suggest the broker's own certificate first, because trusting a CA also trusts every other certificate that it
    # signs.
    Cause.BROKER_CERTIFICATE_UNTRUSTED: (
        "pass the broker's certificate or its CA certificate with --ca FILE, or a client properties file "
        "with --command-config FILE"
    ),
    Cause.BROKER_CERTIFICATE_EXPIRED: (
        "renew the certificate on the broker and in --ca, or correct this machine's clock"
    ),
    Cause.BROKER_CERTIFICATE_NOT_YET_VALID: "correct the clocks on both machines",
    Cause.BROKER_CERTIFICATE_FOR_OTHER_NAMES: (
        f"use one of the certificate's names in -b or in the broker's advertised.listeners, {ADD_NAME}"
    ),
    Cause.BROKER_CERTIFICATE_REVOKED: "install a new certificate on that broker",
    Cause.BROKER_CERTIFICATE_FAULTY: "install a corrected certificate on that broker",
    Cause.CLIENT_CERTIFICATE_MISSING: _GIVE_CERTIFICATE,
    Cause.CLIENT_CERTIFICATE_UNTRUSTED: (
        "use --cert to pass a certificate and chain signed by a CA in the broker's ssl.truststore, or add your "
        "CA to that truststore"
    ),
    Cause.CLIENT_CERTIFICATE_EXPIRED: "renew the certificate in --cert",
    Cause.CLIENT_CERTIFICATE_REVOKED: "pass a different certificate with --cert",
    Cause.CLIENT_CERTIFICATE_REFUSED: "see the broker's log, and pass a different certificate with --cert",
    Cause.SASL_EXPECTED: "pass --sasl-user NAME, or set security.protocol and sasl.* in a --command-config file",
    Cause.SASL_UNEXPECTED: "use the port of a SASL listener, or remove --sasl-user and security.protocol=SASL_*",
    Cause.MECHANISM_NOT_OFFERED: "set --sasl-mechanism (sasl.mechanism) to {}",
    Cause.CREDENTIALS_MISSING: (
        "pass --sasl-user NAME and set $KBROKER_PASSWORD, or set sasl.username and sasl.password (or "
        "sasl.jaas.config) in a --command-config file"
    ),
    Cause.TOKEN_ENDPOINT_MISSING: "set it to https://HOST/PATH or file:/PATH in a --command-config file",
    Cause.PASSWORD_REFUSED: "check the username and password, or see the reason in the broker's log",
    Cause.TOKEN_REFUSED: "check the token, or see the reason in the broker's log",
    Cause.BROKER_NOT_AUTHENTICATED: "check that this is the right broker",
    Cause.PARTITION_MISSING: "to add partitions, run `{}`",
    Cause.OTHER_ASSIGNOR: "choose another --group",
    Cause.REGISTRY_MISSING: "pass the registry's address with --schema-registry URL, or set $KBROKER_SCHEMA_REGISTRY",
    Cause.REGISTRY_UNREACHABLE: "start the registry, or pass its address with --schema-registry URL",
    Cause.REGISTRY_CERTIFICATE_REFUSED: (
        "check the registry's host name, and specify its CA with --ca FILE or schema.registry.ssl.truststore.location"
    ),
    Cause.REGISTRY_LOGIN_REFUSED: (
        "set USER:PASSWORD in $KBROKER_SCHEMA_REGISTRY_LOGIN, or as basic.auth.user.info in a --command-config "
        "file. To send the SASL username and password, which kbroker's registry accepts, set "
        "KBROKER_SCHEMA_REGISTRY_LOGIN=SASL_INHERIT. That variable is ignored if $KBROKER_SCHEMA_REGISTRY "
        "specifies another registry"
    ),
    Cause.SUBJECT_MISSING: "to list the subjects, run `{}`",
    Cause.SUBJECT_VERSION_MISSING: "to list its versions, run `{}`",
}
# The errors that occur when a client without TLS or SASL settings connects to a secured listener.
LACKS_SETTINGS = (Cause.TLS_EXPECTED, Cause.SILENT_WITHOUT_TLS, Cause.SASL_EXPECTED)
_FLAG_REFUSED_BESIDE_A_PROFILE = re.compile(r"(?<!\S)(-b|--(tls|ca|cert|key|sasl-\w+|command-config))\b")


def say(error: BaseException, *, profile: str = "", invocation: Invocation | None = None) -> str:
    """Return an error's message, followed by a suggested fix and the name of its Kafka error code, if any.

    `profile` is the name of the profile in use. Connection flags cannot be combined with a profile, so a fix that
    mentions such flags also explains how to put them into the profile. `invocation` replaces the running subcommand.
    """
    fix = fix_of(error, invocation)
    cause = error.cause if isinstance(error, ClientError) else None
    if profile and cause and _FLAG_REFUSED_BESIDE_A_PROFILE.search(fix):
        fix = (
            f"{fix.rstrip('.')}. Because you are using profile {profile}, pass these options to `kbroker "
            f"profile create {profile} --replace`"
        )
    behind = f". {fix[0].upper()}{fix[1:]}" if fix else ""
    if not isinstance(error, KafkaError):
        return f"{str(error).rstrip('.')}{behind}" if fix else str(error)
    words = error.message or SENTENCES.get(error.code)
    return f"{words.rstrip('.')}{behind} ({error.code.name})" if words else error.code.name


def fix_of(error: BaseException, invocation: Invocation | None = None) -> str:
    """Return a suggested fix to append to the error's message, or an empty string if there is none."""
    invocation = invocation or current_invocation()
    line = invocation.commands.line
    if isinstance(error, ClientError) and error.cause is not None:
        detail = error.detail
        if error.cause is Cause.PARTITION_MISSING:
            detail = line("topic alter", detail, options=["--partitions", "N"])
            if invocation.arguments.get("form") == "json" and invocation.arguments.get("partition") is None:
                return (
                    f"to partition the records by key, pass --repartition. To add partitions, run `{detail}`"
                )
        elif error.cause is Cause.SUBJECT_MISSING:
            detail = line(
                "schema list", options=registry_options(invocation.arguments.get("schema_registry"))
            )
        elif error.cause is Cause.SUBJECT_VERSION_MISSING:
            detail = line(
                "schema versions",
                detail,
                options=registry_options(invocation.arguments.get("schema_registry")),
            )
        return FIXES[error.cause].format(detail)
    if not isinstance(error, KafkaError):
        return ""
    ask = f"ask an administrator to {invocation.commands.administrator_steps}"
    if isinstance(error, CreationDenied):
        create = invocation.commands.for_administrator.line("topic create", error.topic)
        return f"{ask} `{create}`"
    if isinstance(error, TopicError) and error.code == ErrorCode.INVALID_REPLICATION_FACTOR:
        create = line("topic create", error.topic, options=["--replication-factor", "1"])
        return f"lower that setting, or create the topic with `{create}`"
    if error.code == ErrorCode.TOPIC_DELETION_DISABLED and PROTECTION_OPTION in (error.message or ""):
        return f"to set that config, run `{line('config set broker', '', f'{PROTECTION_OPTION}=false')}`"
    # Propose no ACL for `doctor`. Its checks have their own advice, and applications do not need access to its
    # temporary topic or its group.
    if invocation.subcommand != "doctor" and (grant := command_to_grant(error, invocation)):
        return f"{ask} `{grant}`"
    # Raising max.message.bytes does not help if the limit on decompressed bytes was exceeded, so do not suggest it then.
    if error.code == ErrorCode.MESSAGE_TOO_LARGE and DECOMPRESSED_MAX_OPTION not in (error.message or ""):
        topic = invocation.arguments["topic"] if invocation.subcommand == "produce" else "TOPIC"
        return f"to allow larger batches, run `{line('topic alter', topic, options=['--config', 'max.message.bytes=N'])}`"
    return ""


def registry_options(url: str | None) -> list[str]:
    """Repeat --schema-registry for a proposed command. A URL that contains a password becomes a placeholder."""
    return ["--schema-registry", "URL" if "@" in url else url] if url else []
