//! Checks that a state machine may open a directory: it must be of the service that created the
//! directory, and of no earlier version (`StateMachine::service`).

use storage::{MachineFormat, Recovered, ServiceName};

use crate::config::Config;
use crate::error::StartError;
use crate::state_machine::call::at_start;
use crate::state_machine::{Kind, StateMachine};

/// Refuses a name that does not fit into a directory.
pub(crate) fn check_name(machine: &dyn StateMachine) -> Result<(), StartError> {
    let name = at_start("service", || Ok(machine.service().name))?;
    if ServiceName::new(name).is_none() {
        return Err(StartError::Config {
            option: "StateMachine::service",
            problem: format!(
                "the name {name:?} has {} bytes, at most {} are allowed, and no zeros",
                name.len(),
                ServiceName::MAX
            ),
        });
    }
    Ok(())
}

/// Checks that this state machine, or an earlier version of it, has made the directory and the
/// newest snapshot in it.
pub(crate) fn check(
    config: &Config,
    given: MachineFormat,
    recovered: &Recovered,
) -> Result<(), StartError> {
    check_format(config, given, recovered.identity.machine)?;
    let Some((_, newest)) = &recovered.snapshot else {
        return Ok(());
    };
    let mut newest = newest.machine;
    if given.service.is_empty() && recovered.identity.machine.service.is_empty() {
        // It came from a node whose program has a name already.
        newest.service = given.service;
    }
    check_format(config, given, newest)
}

pub(crate) fn check_format(
    config: &Config,
    given: MachineFormat,
    found: MachineFormat,
) -> Result<(), StartError> {
    let kind = |number| match Kind::recorded(number) {
        Some(kind) => kind.to_string(),
        None => format!("a kind of state machine that this version does not know, {number}"),
    };
    let service = |name: ServiceName| {
        if name.is_empty() {
            "a service without a name (StateMachine::service)".to_owned()
        } else {
            format!("the service {:?}", name.as_str())
        }
    };
    let data_dir = config.host.data_dir.clone();
    let differ = |found, given| {
        Err(StartError::StateMachineKind {
            data_dir: data_dir.clone(),
            found,
            given,
        })
    };
    if found.kind != given.kind {
        return differ(kind(found.kind), kind(given.kind));
    }
    // A service may get its name later.
    if !found.service.is_empty() && found.service != given.service {
        return differ(service(found.service), service(given.service));
    }
    found.check_version(given, &data_dir)?;
    Ok(())
}
