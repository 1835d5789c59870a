//! The Redis commands on the bucket of names.

use std::sync::Arc;

use bytes::Bytes;
use futures::future::{BoxFuture, ready};
use futures::{FutureExt, TryFutureExt};
use slipring_model::{Error, ErrorKind};
use slipring_names::acceptor::Acceptor;
use slipring_node::Application;
use slipring_service::{RedisReply, Service};

use crate::federation::Federation;
use crate::names::{Put, Reading};

impl Application for Federation {
    fn service(&self) -> &'static str {
        Acceptor::NAME
    }

    fn count_keys(self: Arc<Self>) -> BoxFuture<'static, Result<Option<u64>, Error>> {
        self.detach(async |federation| {
            Ok(Some(federation.store.load().await?.map_or(0, |(_, progress)| progress.stored)))
        })
    }

    fn redis(
        self: Arc<Self>,
        command: &str,
        arguments: &[Bytes],
    ) -> BoxFuture<'static, Result<RedisReply, Error>> {
        let names = self.names();
        let put = |name: &Bytes, value: &Bytes| {
            names.put(name.clone(), value.clone()).map_ok(|put| put == Put::Won)
        };
        let get = |name: &Bytes| names.get(name.clone(), Reading::Verified);
        match (command, arguments) {
            ("setnx", [name, value]) => {
                put(name, value).map_ok(|has_won| RedisReply::Integer(has_won.into())).boxed()
            }
            ("set", [name, value, option]) if option.eq_ignore_ascii_case(b"nx") => put(name, value)
                .map_ok(|has_won| if has_won { RedisReply::Ok } else { RedisReply::Null })
                .boxed(),
            ("get", [name]) => get(name)
                .map_ok(|owner| owner.map_or(RedisReply::Null, |owner| RedisReply::Text(owner.value)))
                .boxed(),
            ("exists", [name]) => {
                get(name).map_ok(|owner| RedisReply::Integer(owner.is_some().into())).boxed()
            }
            _ => {
                let message = "a unique name is written once and never expires; nothing was done: use SETNX, SET with NX \
                               alone, GET or EXISTS";
                ready(Err(Error::new(ErrorKind::Invalid, message))).boxed()
            }
        }
    }
}
