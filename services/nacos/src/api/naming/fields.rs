//! The parameters of a naming request. Nacos takes the first value of each, and treats an empty one
//! like none.

use crate::api::access::rights::Readable;
use crate::error::{Code, Refusal};
use crate::http::parameters::{Interface, Parameters};
use crate::store::access::permission::{Action, Resource};
use crate::store::naming::names::{
    self, DEFAULT_CLUSTER, DEFAULT_NAMESPACE, Rejection, check_cluster, check_namespace, number,
};
use crate::store::naming::service::ServiceKey;

#[derive(Clone, Copy)]
pub(super) struct Fields<'a>(pub(super) &'a Parameters);

impl<'a> Fields<'a> {
    pub(super) fn get(self, name: &str) -> Option<&'a str> {
        let value = self.0.first(name)?.trim();
        (!value.is_empty()).then_some(value)
    }

    /// A parameter that is no name. Some clients write `null` where they have no value.
    pub(super) fn unless_null(self, name: &str) -> Option<&'a str> {
        self.get(name).filter(|value| *value != "null")
    }

    pub(super) fn text(self, name: &str) -> &'a str {
        self.get(name).unwrap_or_default()
    }

    pub(super) fn required(self, name: &str) -> Result<&'a str, Rejection> {
        self.get(name).ok_or_else(|| {
            Rejection::invalid(format_args!("Param '{name}' is required.")).with_code(Code::Missing)
        })
    }

    /// Whether a parameter is `true`, in any case.
    pub(super) fn is_set(self, name: &str) -> bool {
        self.text(name).eq_ignore_ascii_case("true")
    }

    /// v1 keeps some answers of Nacos 1.4. `docs/nacos/naming.md` lists them.
    pub(super) fn is_v1(self) -> bool {
        self.0.interface == Interface::V1
    }

    /// A boolean parameter. v1 takes `1` and every unknown word as false.
    pub(super) fn flag(self, name: &str) -> Result<Option<bool>, Rejection> {
        let read = |text: &str| match text {
            _ if names::is_true(text) => Ok(true),
            _ if self.is_v1() => Ok(false),
            "1" => Ok(true),
            _ if ["false", "no", "off", "0"]
                .iter()
                .any(|it| text.eq_ignore_ascii_case(it)) =>
            {
                Ok(false)
            }
            _ => Err(Rejection::invalid(format_args!(
                "Param '{}' is illegal, the value should be true or false.",
                self.0.sent_name(name)
            ))),
        };
        self.unless_null(name).map(read).transpose()
    }

    /// A boolean parameter that is false by default.
    pub(super) fn is_on(self, name: &str) -> Result<bool, Rejection> {
        Ok(self.flag(name)?.unwrap_or(false))
    }

    pub(super) fn port(self) -> Result<i32, Rejection> {
        number(self.required("port")?)
    }

    fn namespace(self) -> Result<&'a str, Rejection> {
        let namespace = self.get("namespaceId").unwrap_or(DEFAULT_NAMESPACE);
        check_namespace(namespace)?;
        Ok(namespace)
    }

    /// `group@@name`, whether the client has sent it in one parameter or in two.
    pub(super) fn service_name(self) -> Result<String, Rejection> {
        let name = self.get("serviceName").or_else(|| self.get("dom"));
        let name = name.map_or_else(|| self.required("serviceName"), Ok)?;
        names::full_name(name, self.text("groupName"))
    }

    /// The service that the request names, if the sender may do this to it.
    pub(super) fn service(self, action: Action) -> Result<ServiceKey, Refusal> {
        let key = ServiceKey::new(self.namespace()?, &self.service_name()?);
        self.0.authorize(action, || {
            let (group, name) = key.name.split_once(names::SEPARATOR).unwrap_or_default();
            Resource::service(&key.namespace, group, name)
        })?;
        Ok(key)
    }

    /// The namespace that the request names, and the part of its services that a list may have.
    pub(super) fn listed_namespace(self) -> Result<(&'a str, Option<Readable>), Refusal> {
        let namespace = self.namespace()?;
        let all = || Resource::service(namespace, "", "");
        Ok((namespace, self.0.authorize_list(all)?))
    }

    pub(super) fn cluster(self) -> Result<&'a str, Rejection> {
        let cluster = self.get("clusterName").or_else(|| self.get("cluster"));
        let cluster = cluster.unwrap_or(DEFAULT_CLUSTER);
        check_cluster(cluster)?;
        Ok(cluster)
    }

    /// The part of `count` items that the client wants: the page `pageNo`, from 1, of those with
    /// `pageSize`.
    pub(super) fn page(self, count: usize) -> Result<std::ops::Range<usize>, Rejection> {
        let field = |name, default| self.get(name).map_or(Ok(default), number::<i64>);
        for name in ["pageNo", "pageSize"] {
            if self.0.interface == Interface::V3 && field(name, 1)? < 1 {
                return Err(Rejection::invalid(format_args!(
                    "Param '{name}' is illegal, the value should be positive."
                )));
            }
        }
        let page = field("pageNo", 1)?.max(1);
        let size = field("pageSize", i64::MAX)?.max(0);
        let at = |page: i64| usize::try_from(page.saturating_mul(size)).unwrap_or(usize::MAX);
        Ok(at(page - 1).min(count)..at(page).min(count))
    }
}
