"""The reference model of access control behaves as etcd's documentation says."""

import pytest

from oarlock.sim.workloads.etcd.users import (
    NOBODY,
    ROOT,
    AddRole,
    AddUser,
    AuthInfo,
    DeleteRole,
    DeleteUser,
    GrantPermission,
    GrantRole,
    RevokePermission,
    RevokeRole,
    SetAuthEnabled,
    UserChange,
    UserModel,
)


def as_root(model: UserModel, *changes: UserChange) -> list[str]:
    return [model.change(change, AuthInfo(ROOT, model.revision)) for change in changes]


@pytest.fixture
def model() -> UserModel:
    """Return a model with a user who may read k0 to k3 by one role, and write k2 by another."""
    model = UserModel()
    changes = (
        AddUser(ROOT),
        GrantRole(ROOT, ROOT),
        AddUser("u"),
        AddRole("r"),
        AddRole("w"),
        GrantRole("u", "r"),
    )
    permits = (
        GrantRole("u", "w"),
        GrantPermission("r", "READ", "k0", "k4"),
        GrantPermission("w", "READWRITE", "k2"),
    )
    assert set(as_root(model, *changes, *permits, SetAuthEnabled(True))) == {""}
    return model


def test_a_user_has_the_permissions_of_all_its_roles_together(model: UserModel) -> None:
    who = AuthInfo("u", model.revision)
    assert model.refuses(who, read=[("k0", "k4")], write=[("k2", "")]) == ""
    assert model.refuses(who, read=[("k0", "k5")]) == "DENIED"
    assert model.refuses(who, write=[("k1", "")]) == "DENIED"
    as_root(model, GrantPermission("w", "READWRITE", "k4", "k6"))
    who = AuthInfo("u", model.revision)
    assert model.refuses(who, read=[("k1", "k5")]) == ""  # adjacent ranges count as one
    as_root(
        model,
        GrantPermission("r", "READ", "k0", "k4"),
        RevokePermission("w", "k4", "k6"),
        GrantPermission("w", "READ", "k5", "k9"),
    )
    who = AuthInfo("u", model.revision)
    assert model.refuses(who, read=[("k1", "k6")]) == "DENIED"  # k4 is missing between them


def test_a_request_authenticated_before_a_change_is_refused(model: UserModel) -> None:
    before = AuthInfo("u", model.revision)
    as_root(model, GrantRole("u", "r"))  # the user has the role already
    assert model.refuses(before, read=[("k0", "")]) == ""
    as_root(model, RevokeRole("u", "r"))
    assert model.refuses(before, read=[("k0", "")]) == "OLD_REVISION"
    assert model.refuses(AuthInfo("u", model.revision), read=[("k0", "")]) == "DENIED"
    assert model.refuses(NOBODY, read=[("k0", "")]) == "USER_EMPTY"


def test_a_role_that_is_created_again_belongs_to_no_user(model: UserModel) -> None:
    as_root(model, DeleteRole("r"), AddRole("r"), GrantPermission("r", "READ", "k0", "k4"))
    assert model.refuses(AuthInfo("u", model.revision), read=[("k0", "")]) == "DENIED"


def test_only_root_may_change_users_and_root_cannot_be_deleted(model: UserModel) -> None:
    assert model.change(AddUser("v"), AuthInfo("u", model.revision)) == "DENIED"
    assert model.change(AddUser("v"), AuthInfo("x", model.revision)) == "USER_NOT_FOUND"
    assert model.change(AddUser("v"), NOBODY) == "USER_EMPTY"
    assert as_root(model, DeleteUser(ROOT), RevokeRole(ROOT, ROOT)) == ["PROTECTED", "PROTECTED"]
    assert as_root(model, SetAuthEnabled(False), DeleteUser(ROOT), SetAuthEnabled(True)) == [
        "",
        "",
        "NO_ROOT_USER",
    ]
    assert model.change(AddUser("v"), NOBODY) == ""


def test_creating_an_existing_user_or_changing_a_missing_one_is_refused(model: UserModel) -> None:
    refused = as_root(
        model,
        AddUser("u"),
        AddRole("r"),
        GrantRole("x", "r"),
        GrantRole("u", "x"),
        RevokeRole("u", "x"),
        RevokePermission("r", "k0"),
    )
    assert refused == [
        *("USER_EXISTS", "ROLE_EXISTS", "USER_NOT_FOUND", "ROLE_NOT_FOUND"),
        *("ROLE_NOT_GRANTED", "PERMISSION_NOT_GRANTED"),
    ]
