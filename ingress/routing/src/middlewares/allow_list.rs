//! The `ipallowlist` middleware (formerly `ipwhitelist`). Only clients with listed addresses pass; all others
//! get 403.

use std::sync::Arc;

use http::StatusCode;
use ipnet::IpNet;

use super::context::{Flow, Middleware, RequestContext};
use super::request_source::IpStrategy;
use crate::label_problem::{LabelError, invalid};
use crate::labels::Options;
use crate::request::Reply;
use crate::rule::parse_network;

#[derive(Debug)]
struct AllowList {
    networks: Vec<IpNet>,
    strategy: IpStrategy,
    status: StatusCode,
}

pub fn build(options: &Options<'_>) -> Result<Arc<dyn Middleware>, LabelError> {
    let networks = options.parse_list("sourcerange", parse_network)?;
    if networks.is_empty() {
        return Err(invalid!("`sourcerange` is missing"));
    }
    let status = options
        .number::<u16>("rejectstatuscode")?
        .filter(|status| *status != 0)
        .unwrap_or(403);
    Ok(Arc::new(AllowList {
        networks,
        strategy: IpStrategy::read(options, "ipstrategy")?,
        status: StatusCode::from_u16(status).map_err(|_| invalid!("`{status}` is not a status"))?,
    }))
}

impl Middleware for AllowList {
    fn request(&self, context: &mut RequestContext<'_>) -> Flow {
        let address = self.strategy.address(context);
        let is_allowed =
            address.is_some_and(|address| self.networks.iter().any(|network| network.contains(&address)));
        if is_allowed {
            Flow::Next
        } else {
            Flow::Reply(Reply::new(self.status))
        }
    }

    fn restricts_access(&self) -> bool {
        true
    }
}
