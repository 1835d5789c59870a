//! Generates a trait for each gRPC service, with a function that lists its methods for the HTTP port.

use prost_build::{Service, ServiceGenerator};

pub(super) struct ServiceTraits {
    /// The module that has `MethodTable`.
    pub(super) gateway: &'static str,
}

impl ServiceGenerator for ServiceTraits {
    fn generate(&mut self, service: Service, code: &mut String) {
        let mut declarations = String::new();
        let mut rows = String::new();
        for method in &service.methods {
            let prost_build::Method { name, proto_name, input_type, output_type, .. } = method;
            assert!(
                !method.client_streaming,
                "{proto_name}: the port receives one whole request for each call"
            );
            let (kind, response) = if method.server_streaming {
                (
                    "streaming",
                    format!("futures::stream::BoxStream<'static, Result<{output_type}, tonic::Status>>"),
                )
            } else {
                ("unary", output_type.clone())
            };
            method.comments.append_with_indent(1, &mut declarations);
            declarations += &format!(
                "async fn {name}(&self, request: tonic::Request<{input_type}>) \
                 -> Result<tonic::Response<{response}>, tonic::Status>;\n"
            );
            rows += &format!(
                "table.{kind}({proto_name:?}, &service, |service, request| service.{name}(request));"
            );
        }
        let gateway = self.gateway;
        let name = service.name.trim_end_matches("Service");
        let full_name = format!("{}.{}", service.package, service.proto_name);
        service.comments.append_with_indent(0, code);
        *code += &format!(
            "#[tonic::async_trait]
            pub trait {name}Service: Sized + Send + Sync + 'static {{
                {declarations}
                fn into_table(self) -> {gateway}::MethodTable {{
                    let service = std::sync::Arc::new(self);
                    let mut table = {gateway}::MethodTable::new({full_name:?});
                    {rows}
                    table
                }}
            }}\n"
        );
    }
}
