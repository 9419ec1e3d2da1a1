//! The settings that operators change while the servers run: Nacos's switches.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::names::{Rejection, is_true, number};

/// With Nacos's names and defaults. Some have no effect on this server, and are kept for tools that
/// set them.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Switches {
    masters: Option<Vec<String>>,
    ad_weight_map: BTreeMap<String, i32>,
    /// A subscriber asks again after this time, and is forgotten if it does not.
    pub(crate) default_push_cache_millis: u64,
    pub(crate) client_beat_interval: u64,
    /// Clients that are not subscribed ask again after this time.
    pub(crate) default_cache_millis: u64,
    distro_threshold: f32,
    /// Whether silent or unreachable instances become unhealthy, and are removed.
    pub(crate) health_check_enabled: bool,
    auto_change_health_check_enabled: bool,
    distro_enabled: bool,
    enable_standalone: bool,
    pub(crate) push_enabled: bool,
    /// An instance changes its health after so many checks with the same result.
    pub(crate) check_times: u32,
    pub(crate) http_health_params: HealthParameters,
    pub(crate) tcp_health_params: HealthParameters,
    mysql_health_params: HealthParameters,
    incremental_list: Vec<String>,
    server_status_synchronization_period_millis: u64,
    service_status_synchronization_period_millis: u64,
    #[serde(rename = "disableAddIP")]
    disable_add_ip: bool,
    send_beat_only: bool,
    /// Whether clients may leave out the description of an instance in its beats.
    pub(crate) light_beat_enabled: bool,
    limited_url_map: BTreeMap<String, i32>,
    distro_server_expired_millis: u64,
    push_go_version: String,
    push_java_version: String,
    push_python_version: String,
    push_c_version: String,
    #[serde(rename = "pushCSharpVersion")]
    push_csharp_version: String,
    enable_authentication: bool,
    pub(crate) overridden_server_status: Option<String>,
    pub(crate) default_instance_ephemeral: bool,
    health_check_white_list: Vec<String>,
}

/// How often instances are checked.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct HealthParameters {
    pub(crate) max: u64,
    pub(crate) min: u64,
    pub(crate) factor: f32,
}

impl HealthParameters {
    const fn new(max: u64, min: u64, factor: f32) -> Self {
        Self { max, min, factor }
    }

    fn check(self) -> Result<(), Rejection> {
        let why = match self {
            Self { min: ..500, .. } => "min check time for http or tcp is too small(<500)",
            Self { max: ..3000, .. } => "max check time for http or tcp is too small(<3000)",
            Self { factor, .. } if !(0.0..=1.0).contains(&factor) => "malformed factor",
            _ => return Ok(()),
        };
        Err(Rejection::invalid(why))
    }
}

impl Default for Switches {
    fn default() -> Self {
        Self {
            masters: None,
            ad_weight_map: BTreeMap::new(),
            default_push_cache_millis: 10_000,
            client_beat_interval: 5000,
            default_cache_millis: 3000,
            distro_threshold: 0.7,
            health_check_enabled: true,
            auto_change_health_check_enabled: true,
            distro_enabled: true,
            enable_standalone: true,
            push_enabled: true,
            check_times: 3,
            http_health_params: HealthParameters::new(5000, 500, 0.85),
            tcp_health_params: HealthParameters::new(5000, 1000, 0.75),
            mysql_health_params: HealthParameters::new(3000, 2000, 0.65),
            incremental_list: Vec::new(),
            server_status_synchronization_period_millis: 2000,
            service_status_synchronization_period_millis: 5000,
            disable_add_ip: false,
            send_beat_only: false,
            light_beat_enabled: true,
            limited_url_map: BTreeMap::new(),
            distro_server_expired_millis: 10_000,
            push_go_version: "0.1.0".into(),
            push_java_version: "0.1.0".into(),
            push_python_version: "0.4.3".into(),
            push_c_version: "1.0.12".into(),
            push_csharp_version: "0.9.0".into(),
            enable_authentication: false,
            overridden_server_status: None,
            default_instance_ephemeral: true,
            health_check_white_list: Vec::new(),
        }
    }
}

impl Switches {
    /// Sets the switch `entry`. Unknown ones are ignored, as in Nacos.
    ///
    /// # Errors
    /// The switch cannot have this value, and keeps its own.
    pub(crate) fn set(&mut self, entry: &str, value: &str) -> Result<(), Rejection> {
        let at_least = |min: u64, why: &str| match number(value)? {
            millis if millis >= min => Ok(millis),
            _ => Err(Rejection::invalid(why)),
        };
        let is_on = value.eq_ignore_ascii_case("true");
        match entry {
            "batch" => {
                let new: Self = serde_json::from_str(value).map_err(Rejection::failed)?;
                new.http_health_params.check()?;
                new.tcp_health_params.check()?;
                let enable_standalone = self.enable_standalone;
                *self = Self {
                    enable_standalone,
                    ..new
                };
            }
            "distroThreshold" => match number(value)? {
                threshold if threshold > 0.0 => self.distro_threshold = threshold,
                _ => {
                    return Err(Rejection::invalid(format_args!(
                        "distroThreshold can not be zero or negative: {value}"
                    )));
                }
            },
            "clientBeatInterval" => self.client_beat_interval = number(value)?,
            "pushVersion" => {
                let (client, version) = value.split_once(':').unwrap_or((value, ""));
                let mut parts = version.split('.');
                let is_number = |part: &str| part.parse::<u16>().is_ok();
                if parts.clone().count() != 3 || !parts.all(is_number) {
                    let why = "illegal version, must match: [0-9]+\\.[0-9]+\\.[0-9]+";
                    return Err(Rejection::invalid(why));
                }
                let of_client = match client {
                    "java" => &mut self.push_java_version,
                    "python" => &mut self.push_python_version,
                    "c" => &mut self.push_c_version,
                    "go" => &mut self.push_go_version,
                    _ => {
                        let why = format!("unsupported client type: {client}");
                        return Err(Rejection::invalid(why));
                    }
                };
                *of_client = version.to_owned();
            }
            "pushCacheMillis" => {
                let why = "min cache time for http or tcp is too small(<10000)";
                self.default_push_cache_millis = at_least(10_000, why)?;
            }
            "defaultCacheMillis" => {
                let why = "min default cache time  is too small(<1000)";
                self.default_cache_millis = at_least(1000, why)?;
            }
            "masters" => self.masters = Some(value.split(',').map(str::to_owned).collect()),
            "distro" => self.distro_enabled = is_on,
            "check" => self.health_check_enabled = is_on,
            "pushEnabled" => self.push_enabled = is_on,
            "serviceStatusSynchronizationPeriodMillis" => {
                let why = "serviceStatusSynchronizationPeriodMillis is too small(<5000)";
                self.service_status_synchronization_period_millis = at_least(5000, why)?;
            }
            "serverStatusSynchronizationPeriodMillis" => {
                let why = "serverStatusSynchronizationPeriodMillis is too small(<15000)";
                self.server_status_synchronization_period_millis = at_least(1000, why)?;
            }
            "healthCheckTimes" => self.check_times = number(value)?,
            "disableAddIP" => self.disable_add_ip = is_on,
            "sendBeatOnly" => self.send_beat_only = is_on,
            "limitedUrlMap" if !value.is_empty() => self.limited_url_map = limited_urls(value)?,
            "overriddenServerStatus" => {
                let status = if value == "null" { "" } else { value };
                self.overridden_server_status = Some(status.to_owned());
            }
            "defaultInstanceEphemeral" => self.default_instance_ephemeral = is_on,
            "distroServerExpiredMillis" => self.distro_server_expired_millis = number(value)?,
            "lightBeatEnabled" => self.light_beat_enabled = is_true(value),
            "autoChangeHealthCheckEnabled" => {
                self.auto_change_health_check_enabled = is_true(value);
            }
            _ => {}
        }
        Ok(())
    }
}

/// The value for the log: `true` or `false` for a switch that is on or off.
///
/// [`Switches::set`] takes any other word for "off", and has to, since logs contain such words. So
/// they are refused before the log.
///
/// # Errors
/// The value is neither on nor off.
pub(crate) fn plain_value<'a>(entry: &str, value: &'a str) -> Result<&'a str, Rejection> {
    const BOOLEAN: [&str; 8] = [
        "distro",
        "check",
        "pushEnabled",
        "disableAddIP",
        "sendBeatOnly",
        "defaultInstanceEphemeral",
        "lightBeatEnabled",
        "autoChangeHealthCheckEnabled",
    ];
    if !BOOLEAN.contains(&entry) {
        return Ok(value);
    }
    match &*value.to_ascii_lowercase() {
        word if is_true(word) => Ok("true"),
        "false" | "no" | "off" | "f" | "n" | "0" => Ok("false"),
        _ => Err(Rejection::invalid(format_args!(
            "{entry} is {value:?}, and must be true or false"
        ))),
    }
}

fn limited_urls(value: &str) -> Result<BTreeMap<String, i32>, Rejection> {
    let url = |text: &str| {
        let (url, status) = text
            .split_once(':')
            .ok_or_else(|| Rejection::invalid("invalid input for limited urls"))?;
        match number(status)? {
            status if status > 0 => Ok((url.to_owned(), status)),
            status => Err(Rejection::invalid(format_args!(
                "illegal normal status code: {status}"
            ))),
        }
    };
    value.split(',').map(url).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_switch_keeps_its_value_if_the_new_one_is_wrong() {
        let mut switches = Switches::default();
        for (entry, value) in [
            ("clientBeatInterval", "soon"),
            ("pushCacheMillis", "9999"),
            ("pushVersion", "java:1"),
            ("pushVersion", "rust:1.0.0"),
            ("distroThreshold", "0"),
            ("limitedUrlMap", "/a"),
            (
                "batch",
                "{\"tcpHealthParams\":{\"max\":1,\"min\":1,\"factor\":1}}",
            ),
            ("batch", "{"),
        ] {
            let refused = switches.set(entry, value);
            assert!(refused.is_err(), "{entry} {value}");
        }
        assert_eq!(switches, Switches::default());
    }

    #[test]
    fn all_switches_are_set_at_once() {
        let mut switches = Switches::default();
        switches.set("healthCheckTimes", "5").unwrap();
        let text = serde_json::to_string(&switches).unwrap();
        let mut other = Switches::default();
        other.set("batch", &text).unwrap();
        assert_eq!(other, switches);
        other.set("batch", "{\"checkTimes\":7}").unwrap();
        assert_eq!(other.check_times, 7);
    }

    #[test]
    fn a_word_that_is_not_understood_turns_no_switch_off() {
        assert_eq!(plain_value("check", "Yes"), Ok("true"));
        assert_eq!(plain_value("check", "FALSE"), Ok("false"));
        assert_eq!(plain_value("healthCheckTimes", "1"), Ok("1"));
        for value in ["", "ture", "1", "enabled"] {
            assert!(plain_value("pushEnabled", value).is_err(), "{value}");
        }
    }
}
