//! The audit log: a line in ZooKeeper's form for each change that a client of this server has asked
//! for.
//!
//! The state machine writes it, so a change has its line also if its client has gone before the
//! reply.

use std::fmt::Write;

use crate::protocol::update::{Lifetime, Mode, Update};
use crate::store::acl;
use crate::store::command::Request;
use crate::store::tree::{CONFIG, Done, Event};

/// Whether the log shows these lines.
pub(crate) fn is_shown() -> bool {
    tracing::enabled!(target: "audit", tracing::Level::INFO)
}

/// Logs an action of the server or its operator. `result`: `success`, `failure` or `invoked`.
pub(crate) fn server(operation: &str, result: &str) {
    write(&[
        ("user", &own_user()),
        ("operation", operation),
        ("result", result),
    ]);
}

/// `done`: `None` if the request was refused.
pub(super) fn request(request: &Request<'_>, update: &Update<'_>, done: Option<&Done>) {
    let (operation, path, detail) = match (update, done) {
        (Update::Multi(parts), Some(Done::Parts(done))) => {
            let parts = parts.iter().zip(done);
            return parts.for_each(|(part, done)| self::request(request, &part, Some(done)));
        }
        (Update::Multi(_), _) => ("multiOperation", "", None),
        (Update::Create(create), _) => {
            let path = match done {
                Some(Done::Created { path, .. }) => path,
                _ => create.path,
            };
            (
                "create",
                path,
                create.mode.map(|mode| ("znode_type", name_of(mode))),
            )
        }
        (Update::Delete { path, .. }, _) => ("delete", *path, None),
        (Update::SetData { path, .. }, _) => ("setData", *path, None),
        (Update::SetAcl { path, acl, .. }, _) => (
            "setAcl",
            *path,
            Some(("acl", acl.iter().map(text_of).collect())),
        ),
        (Update::Reconfigure(_), _) => ("reconfig", CONFIG, None),
        (Update::Check { .. } | Update::DeleteExpired { .. } | Update::Found { .. }, _) => return,
    };
    let users = request.ids.iter().filter(|(scheme, _)| *scheme != "super");
    let users: Vec<&str> = users.map(|(scheme, id)| acl::user(scheme, id)).collect();
    let ip = request.ids.iter().find(|(scheme, _)| *scheme == "ip");
    let (name, detail) = detail.unwrap_or_default();
    let has_failed = matches!(done, None | Some(Done::PartFailed { .. }));
    write(&[
        ("session", &format!("{:#x}", request.session)),
        ("user", &users.join(",")),
        ("ip", ip.map_or("", |(_, ip)| ip)),
        ("operation", operation),
        ("znode", path),
        (name, &detail),
        ("result", if has_failed { "failure" } else { "success" }),
    ]);
}

pub(super) fn session_ended(session: i64, deleted: &[Event]) {
    for event in deleted {
        write(&[
            ("session", &format!("{session:#x}")),
            ("user", &own_user()),
            ("operation", "ephemeralZNodeDeletionOnSessionCloseOrExpire"),
            ("znode", &event.path),
            ("result", "success"),
        ]);
    }
}

/// Leaves out empty fields. Control characters are escaped, so that no client can add a field or a
/// line.
fn write(fields: &[(&str, &str)]) {
    let mut line = String::new();
    for (name, value) in fields.iter().filter(|(_, value)| !value.is_empty()) {
        let _ = write!(line, "\t{name}="); // A string takes everything.
        for char in value.chars() {
            if char.is_control() {
                line.extend(char.escape_default());
            } else {
                line.push(char);
            }
        }
    }
    tracing::info!(target: "audit", "{}", line.trim_start());
}

fn own_user() -> String {
    std::env::var("USER").unwrap_or("zookeeper".into())
}

fn name_of(mode: Mode) -> String {
    let sequential = if mode.is_sequential {
        "_sequential"
    } else {
        ""
    };
    match mode.lifetime {
        Lifetime::Persistent => format!("persistent{sequential}"),
        Lifetime::Ephemeral => format!("ephemeral{sequential}"),
        Lifetime::Container => "container".into(),
        Lifetime::Ttl(_) => format!("persistent{sequential}_with_ttl"),
    }
}

fn text_of((perms, scheme, id): (i32, &str, &str)) -> String {
    let letters = [
        (acl::CREATE, 'c'),
        (acl::DELETE, 'd'),
        (acl::READ, 'r'),
        (acl::WRITE, 'w'),
        (acl::ADMIN, 'a'),
    ];
    let letters = letters.into_iter().filter(|(bit, _)| perms & bit != 0);
    format!(
        "{scheme}:{id}:{}",
        letters.map(|(_, letter)| letter).collect::<String>()
    )
}
