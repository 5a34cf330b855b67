"""The client's errors as the command line prints them: each with its fix, in terms of flags and subcommands."""

from __future__ import annotations

import re

from kbroker.cli.grants import RESOURCE_OF_DENIAL, command_to_grant
from kbroker.cli.proposals import current_invocation
from kbroker.client.errors import SENTENCES, Cause, ClientError, TopicError
from kbroker.errors import ErrorCode, KafkaError
from kbroker.model import DECOMPRESSED_MAX_OPTION

_GIVE_CERTIFICATE = "give one by --cert FILE, and --key FILE where the key is in a file of its own"
ADD_NAME = "or have this one put into its subjectAltName"
CUT_OFF = "A broker that is cut off from the controller closes connections too: start the missing voters"

# {} stands for the error's detail, or for the command that `fix_of` makes of it.
FIXES = {
    Cause.TLS_EXPECTED: f"if it is a TLS listener, say --tls. {CUT_OFF}",
    Cause.TLS_UNEXPECTED: "if it is a listener without TLS, leave out --tls, and --ca, --cert and --key, which imply it",
    Cause.SILENT_WITHOUT_TLS: "is the broker hung, or this a TLS listener (--tls)?",
    Cause.CLOSED_AFTER_HANDSHAKE: f"if it asks for a client certificate, {_GIVE_CERTIFICATE}. {CUT_OFF}",
    # The least that must be trusted comes first: a CA's certificate means all whom it signs.
    Cause.BROKER_CERTIFICATE_UNTRUSTED: (
        "give the broker's certificate, or that of the authority that issued it, as --ca FILE"
    ),
    Cause.BROKER_CERTIFICATE_EXPIRED: "renew it, on the broker and in --ca, or set this machine's clock right",
    Cause.BROKER_CERTIFICATE_NOT_YET_VALID: "set the clocks of both machines right",
    Cause.BROKER_CERTIFICATE_FOR_OTHER_NAMES: (
        f"give a name that is in it, as -b or in the broker's advertised.listeners, {ADD_NAME}"
    ),
    Cause.BROKER_CERTIFICATE_REVOKED: "give that broker a new certificate",
    Cause.BROKER_CERTIFICATE_FAULTY: "give that broker a new certificate without this fault",
    Cause.CLIENT_CERTIFICATE_MISSING: _GIVE_CERTIFICATE,
    Cause.CLIENT_CERTIFICATE_UNTRUSTED: (
        "give one by --cert that an authority in its ssl.truststore has signed, with its chain, or have ours put there"
    ),
    Cause.CLIENT_CERTIFICATE_EXPIRED: "renew the certificate in --cert",
    Cause.CLIENT_CERTIFICATE_REVOKED: "give another by --cert",
    Cause.CLIENT_CERTIFICATE_REFUSED: "see the broker's log, and give another by --cert",
    Cause.SASL_EXPECTED: "give --sasl-user NAME, or a file with security.protocol and sasl.* for --command-config",
    Cause.SASL_UNEXPECTED: "use the port of a SASL listener, or leave out --sasl-user and security.protocol=SASL_*",
    Cause.MECHANISM_NOT_OFFERED: "set --sasl-mechanism (sasl.mechanism) to {}",
    Cause.CREDENTIALS_MISSING: (
        "give --sasl-user NAME and $KBROKER_PASSWORD, or sasl.username and sasl.password (or sasl.jaas.config) "
        "in a file for --command-config"
    ),
    Cause.TOKEN_ENDPOINT_MISSING: "set it to https://HOST/PATH or file:/PATH in a file for --command-config",
    Cause.PASSWORD_REFUSED: "check the user and the password, or see the reason in the broker's log",
    Cause.TOKEN_REFUSED: "check the token, or see the reason in the broker's log",
    Cause.BROKER_NOT_AUTHENTICATED: "check that this is the right broker",
    Cause.PARTITION_MISSING: "{} adds partitions",
    Cause.OTHER_ASSIGNOR: "choose another --group",
    Cause.REGISTRY_MISSING: "give its address as --schema-registry URL, or in $KBROKER_SCHEMA_REGISTRY",
    Cause.REGISTRY_UNREACHABLE: "start it, or give its address as --schema-registry URL",
    Cause.REGISTRY_CERTIFICATE_REFUSED: (
        "check the name in its address, and give its authority as --ca FILE or as schema.registry.ssl.truststore.location"
    ),
    Cause.REGISTRY_LOGIN_REFUSED: (
        "give USER:PASSWORD in $KBROKER_SCHEMA_REGISTRY_LOGIN, or as basic.auth.user.info in a file for --command-config; "
        "KBROKER_SCHEMA_REGISTRY_LOGIN=SASL_INHERIT sends it the SASL user and password, which kbroker's registry takes"
    ),
}
# A connection without any settings fails in these ways at a secured listener.
LACKS_SETTINGS = (Cause.TLS_EXPECTED, Cause.SILENT_WITHOUT_TLS, Cause.SASL_EXPECTED)
_FLAG_REFUSED_BESIDE_A_PROFILE = re.compile(r"(?<!\S)(-b|--(tls|ca|cert|key|sasl-\w+|command-config))\b")


def say(error: BaseException, *, profile: str = "") -> str:
    """Return an error's message with its fix. The name of a broker's error code comes last.

    `profile` names the profile in use, which takes the place of the flags that a fix may name.
    """
    fix = fix_of(error)
    cause = error.cause if isinstance(error, ClientError) else None
    if profile and cause and _FLAG_REFUSED_BESIDE_A_PROFILE.search(fix):
        fix = (
            f"{fix.rstrip('.')}; with profile {profile}, such flags belong to "
            f"`kbroker profile create {profile} --replace`"
        )
    behind = f"; {fix}" if fix else ""
    if not isinstance(error, KafkaError):
        return f"{error}{behind}"
    words = error.message or SENTENCES.get(error.code)
    return f"{words.rstrip('.')}{behind} ({error.code.name})" if words else error.code.name


def fix_of(error: BaseException) -> str:
    """Return the fix that the error's message does not name; an empty string if there is none."""
    invocation = current_invocation()
    line = invocation.commands.line
    if isinstance(error, ClientError) and error.cause is not None:
        detail = error.detail
        if error.cause is Cause.PARTITION_MISSING:
            detail = line("topic alter", detail, options=["--partitions", "N"])
        return FIXES[error.cause].format(detail)
    if not isinstance(error, KafkaError):
        return ""
    if isinstance(error, TopicError) and error.code == ErrorCode.INVALID_REPLICATION_FACTOR:
        create = line("topic create", error.topic, options=["--replication-factor", "1"])
        return f"lower it, or say how many replicas: {create}"
    # Each check of `doctor` has its own advice, and applications need no access to its temporary topic or its group.
    if error.code in RESOURCE_OF_DENIAL and invocation.subcommand != "doctor":
        return f"an administrator grants it by {command_to_grant(RESOURCE_OF_DENIAL[error.code], invocation)}"
    # No topic config raises the limit of decompressed bytes.
    if error.code == ErrorCode.MESSAGE_TOO_LARGE and DECOMPRESSED_MAX_OPTION not in (error.message or ""):
        topic = invocation.arguments["topic"] if invocation.subcommand == "produce" else "TOPIC"
        return (
            f"{line('topic alter', topic, options=['--config', 'max.message.bytes=N'])} lets larger ones in"
        )
    return ""
