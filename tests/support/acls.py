"""ACLs in tests: short ways to write and to store them, and a naive twin of the authorizer."""

from kbroker.protocol.messages import security
from kbroker.security.acls import ANY, CLUSTER_NAME, Acl, Operation, Pattern, Permission, Resource
from tests.support.raw_client import RawClient, error_codes
from tests.support.waiting import eventually

AUTHORIZER = {"authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer"}
PASSWORD = "not-for-any-log"
JAAS = f'org.apache.kafka.common.security.plain.PlainLoginModule required user_anne="{PASSWORD}" user_bob="{PASSWORD}";'
EVERYTHING = {
    "resource_type_filter": ANY,
    "resource_name_filter": None,
    "pattern_type_filter": ANY,
    "principal_filter": None,
    "host_filter": None,
    "operation": ANY,
    "permission_type": ANY,
}


def allow(operation, resource, name=CLUSTER_NAME, *, user="anne", host="*", prefixed=False):
    pattern = Pattern.PREFIXED if prefixed else Pattern.LITERAL
    return Acl(
        Resource[resource], name, pattern, f"User:{user}", host, Operation[operation], Permission.ALLOW
    )


def deny(*what, **whom):
    return allow(*what, **whom)._replace(permission=Permission.DENY)


def random_acl(random, names):
    resource = random.choice(["TOPIC", "TOPIC", "GROUP", "GROUP", "CLUSTER", "TRANSACTIONAL_ID"])
    return random.choice([allow, allow, allow, deny])(
        random.choice(["ALL", "READ", "WRITE", *Operation.__members__]),
        resource,
        CLUSTER_NAME if resource == "CLUSTER" else random.choice(names),
        user=random.choice(["anne", "bob", "*"]),
        host=random.choice(["*", "*", "127.0.0.1", "127.0.0.9"]),
        prefixed=random.random() < 0.5,
    )


def twin_allows(acls, user, operation, resource, name, *, host="127.0.0.1", open_by_default=False):
    """Decide by reading every ACL."""
    of_resource = [
        acl
        for acl in acls
        if acl.resource == resource
        and (name.startswith(acl.name) if acl.pattern == Pattern.PREFIXED else acl.name in (name, "*"))
    ]
    if not of_resource:
        return open_by_default
    own = [
        acl for acl in of_resource if acl.principal in (f"User:{user}", "User:*") and acl.host in (host, "*")
    ]
    denied = {acl.operation.name for acl in own if acl.permission == Permission.DENY}
    allowed = {acl.operation.name for acl in own if acl.permission == Permission.ALLOW}
    if allowed & {"READ", "WRITE", "DELETE", "ALTER"}:
        allowed.add("DESCRIBE")
    if "ALTER_CONFIGS" in allowed:
        allowed.add("DESCRIBE_CONFIGS")
    return bool(allowed & {"ALL", operation.name}) and not denied & {"ALL", operation.name}


def creating(*acls):
    fields = [field.name for field in security.AclCreation.FIELDS]
    return security.CreateAclsRequest(
        creations=[security.AclCreation(**dict(zip(fields, acl, strict=True))) for acl in acls]
    )


def deleting(**fields):
    return security.DeleteAclsRequest(filters=[security.DeleteAclsFilter(**EVERYTHING | fields)])


def listed(admin, **fields):
    response = admin.ask(security.DescribeAclsRequest(**EVERYTHING | fields), 3)
    assert 0 == response.error_code
    return {
        Acl(
            of.resource_type,
            of.resource_name,
            of.pattern_type,
            each.principal,
            each.host,
            each.operation,
            each.permission_type,
        )
        for of in response.resources
        for each in of.acls
    }


def set_acls(admin, *acls):
    """Replace all ACLs. Waits for each step: Apache Kafka answers before its broker has the change."""
    for request, after in (deleting(), set()), (creating(*dict.fromkeys(acls)), set(acls)):
        assert not any(error_codes(admin.ask(request, 3)))
        eventually(lambda: listed(admin), equals=after)


def logged_in(address, user):
    client = RawClient(address)
    client.ask(security.SaslHandshakeRequest(mechanism="PLAIN"), 1)
    login = security.SaslAuthenticateRequest(auth_bytes=f"\0{user}\0{PASSWORD}".encode())
    assert 0 == client.ask(login, 2).error_code
    return client
