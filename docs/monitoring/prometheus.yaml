# Prometheus reads nodes that have TLS and users. Without them, leave out `scheme`, `tls_config` and `basic_auth`.
# Each node must know the name that Prometheus uses: its advertised host, or one in --http-host.
scrape_configs:
  - job_name: slipring
    static_configs: [{targets: ["a:7379", "b:7379", "c:7379"]}]
    scheme: https
    # slipring ca show --pem > authority.pem
    tls_config: {ca_file: authority.pem}
    basic_auth: {username: prometheus, password_file: password}
rule_files: [alerts.yaml]
