//! The flags and help of `auth`, `role` and `user`, which manage authentication and RBAC.

use super::{AUTHENTICATION, Action, leaf, topic};
use crate::action::{accounts, auth, role, user};
use quorate_cli_common::command_line::tree::Command;
use quorate_go_compat::flags::{Flag, Kind};

const AUTH_DISABLE: Command<Action> =
    leaf("disable", "Disables authentication", &auth::disable).example("PROGRAM --user=root:secret auth disable");

const AUTH_ENABLE: Command<Action> = leaf("enable", "Enables authentication", &auth::enable)
    .example("PROGRAM user add root:secret\nPROGRAM auth enable");

const AUTH_STATUS: Command<Action> =
    leaf("status", "Returns authentication status", &auth::status).example("PROGRAM auth status");

pub(super) const AUTH: Command<Action> = topic!("auth", "Enable or disable authentication")
    .group(AUTHENTICATION)
    .children(&[AUTH_DISABLE, AUTH_ENABLE, AUTH_STATUS]);

/// `auth` with the additional subcommands of `quorate ctl`.
pub(super) const QUORATE_AUTH: Command<Action> = AUTH.children(&[
    leaf(
        "apply <file>",
        "Sets up users and permissions (RBAC) from a file, and enables authentication",
        &accounts::apply,
    )
    .long(
        "The file is JSON: {\"root\": {\"password-file\": \"root.txt\"}, \"web\": {\"password-file\": \"web.txt\", \
             \"readwrite\": [\"web/\"], \"read\": [\"config/\"]}}. Each user gets a role of the same name, with \
             permissions for exactly these prefixes. Other users and roles are not changed. The command is safe to \
             repeat, and sets the passwords again each time. In a path, {folder}/ stands for the directory of the \
             file.",
    )
    .flags(&[Flag::new(
        "unless-enabled",
        Kind::Bool,
        "do nothing if authentication is already enabled; this needs no --user",
    )])
    .example("PROGRAM --user=root auth apply users.json"),
    AUTH_DISABLE,
    AUTH_ENABLE,
    AUTH_STATUS,
]);

pub(super) const ROLE: Command<Action> = topic!("role", "Role related commands").group(AUTHENTICATION).children(&[
    leaf("add <role name>", "Adds a new role", &role::add).example("PROGRAM role add reader"),
    leaf("delete <role name>", "Deletes a role", &role::delete).example("PROGRAM role delete reader"),
    leaf("get <role name>", "Gets detailed information of a role", &role::get).example("PROGRAM role get reader"),
    leaf(
        "grant-permission [options] <role name> <permission type> <key> [endkey]",
        "Grants a key to a role",
        &role::grant,
    )
    .flags(&[
        Flag::new("prefix", Kind::Bool, "grant a prefix permission"),
        Flag::new(
            "from-key",
            Kind::Bool,
            "grant a permission of keys that are greater than or equal to the given key using byte compare",
        ),
    ])
    .example("PROGRAM role grant-permission reader read config/ --prefix"),
    leaf("list", "Lists all roles", &role::list).example("PROGRAM role list"),
    leaf("revoke-permission <role name> <key> [endkey]", "Revokes a key from a role", &role::revoke)
        .flags(&[
            Flag::new("prefix", Kind::Bool, "revoke a prefix permission"),
            Flag::new(
                "from-key",
                Kind::Bool,
                "revoke a permission of keys that are greater than or equal to the given key using byte compare",
            ),
        ])
        .example("PROGRAM role revoke-permission reader config/ --prefix"),
]);

const INTERACTIVE: Flag =
    Flag::new("interactive", Kind::Bool, "Read password from stdin instead of interactive terminal").or("true");

pub(super) const USER: Command<Action> = topic!("user", "User related commands").group(AUTHENTICATION).children(&[
    leaf("add <user name or user:password> [options]", "Adds a new user", &user::add)
        .flags(&[
            INTERACTIVE,
            Flag::new("new-user-password", Kind::Text, "Supply password from the command line flag"),
            Flag::new("no-password", Kind::Bool, "Create a user without password (CN based auth only)"),
        ])
        .example("PROGRAM user add alice\nPROGRAM user add alice:secret"),
    leaf("delete <user name>", "Deletes a user", &user::delete).example("PROGRAM user delete alice"),
    leaf("get <user name> [options]", "Gets detailed information of a user", &user::get)
        .flags(&[Flag::new("detail", Kind::Bool, "Show permissions of roles granted to the user")])
        .example("PROGRAM user get alice --detail"),
    leaf("grant-role <user name> <role name>", "Grants a role to a user", &user::grant_role)
        .example("PROGRAM user grant-role alice reader"),
    leaf("list", "Lists all users", &user::list).example("PROGRAM user list"),
    leaf("passwd <user name> [options]", "Changes password of user", &user::change_password)
        .flags(&[Flag::new(
            "interactive",
            Kind::Bool,
            "If true, read password from stdin instead of interactive terminal",
        )
        .or("true")])
        .example("PROGRAM user passwd alice"),
    leaf("revoke-role <user name> <role name>", "Revokes a role from a user", &user::revoke_role)
        .example("PROGRAM user revoke-role alice reader"),
]);
