//! `quorate login` with a real OpenID provider.

use std::path::Path;
use std::process::Command;

use quorate_e2e::process::Daemon;
use quorate_e2e::{Cluster, ClusterOptions, free_address, http, process_host, quorate};
use serde_json::{Value, json};

use super::tools::{installed, run};

/// Glewlwyd 2.7 refuses a sign-in without a `nonce`, although OpenID Connect Core (3.1.2.1) makes
/// it optional in the code flow.
#[test]
#[ignore = "needs Glewlwyd, openssl and sqlite3"]
fn a_person_signs_in_with_glewlwyd() {
    let dir = tempfile::tempdir().unwrap();
    let certs = dir.path().join("certs");
    let cli = |args: &[&str]| {
        let mut command = Command::new(quorate().unwrap());
        command.args(args).current_dir(&dir).env("HOME", dir.path()).env_remove("XDG_CONFIG_HOME");
        command
    };
    run(&mut cli(&["cert", "init"]));
    run(&mut cli(&["cert", "node", &format!("1={}", process_host())]));
    let provider = Glewlwyd::start(dir.path());
    let env = [
        ("ISSUER", &*provider.issuer()),
        ("CLIENT_ID", "quorate"),
        ("CLIENT_SECRET", "client-secret"),
        ("SCOPES", r#"["openid"]"#),
        ("ROLES", r#"["*=reader"]"#),
    ]
    .map(|(name, value)| (format!("QUORATE_OIDC__{name}"), value.to_owned()));
    let options = ClusterOptions {
        size: 1,
        certs: Some(certs.clone()),
        env: env.into(),
        ..ClusterOptions::default()
    };
    let cluster = Cluster::start_with(options).unwrap();

    let mut login = cli(&["login", "--no-browser", "--endpoint", cluster.api(0)]);
    let login = Daemon::spawn(login.env("QUORATE_CERTS", &certs)).unwrap();
    let url = login.wait_for_line(&provider.issuer()).unwrap();
    provider.sign_in(&url);
    let (status, output) = (login.wait().unwrap(), login.output().unwrap());
    assert!(status.success() && output.contains("with the roles: reader"), "{output}");
}

struct Glewlwyd {
    address: String,
    _process: Daemon,
}

impl Glewlwyd {
    /// Starts a provider that has the user `ann`.
    fn start(dir: &Path) -> Glewlwyd {
        let (address, usr) = (free_address().unwrap(), installed("glewlwyd/usr"));
        let ((host, port), usr) = (address.split_once(':').unwrap(), usr.display());
        let config = format!(
            r#"bind_address = "{host}"
            port = {port}
            external_url = "http://{address}"
            api_prefix = "api"
            login_url = "login.html"
            user_module_path = "{usr}/lib/glewlwyd/user"
            client_module_path = "{usr}/lib/glewlwyd/client"
            plugin_module_path = "{usr}/lib/glewlwyd/plugin"
            user_auth_scheme_module_path = "."
            user_middleware_module_path = "."
            hash_algorithm = "SHA512"
            database = {{ type = "sqlite3", path = "database" }}"#
        );
        std::fs::write(dir.join("glewlwyd.conf"), config).unwrap();
        let schema = format!(".read '{usr}/share/dbconfig-common/data/glewlwyd/install/sqlite3'");
        let unsynced = "PRAGMA synchronous = off";
        run(Command::new("sqlite3").args(["database", unsynced, &schema]).current_dir(dir));
        let mut command = Command::new(format!("{usr}/bin/glewlwyd"));
        command.arg("--config-file=glewlwyd.conf").current_dir(dir);
        let mut process = Daemon::spawn(&mut command).unwrap();
        process.wait_until(|| http::is_ok(&address, "/config")).unwrap();
        let provider = Glewlwyd { address, _process: process };

        let openssl = |args: &[&str]| run(Command::new("openssl").args(args).current_dir(dir));
        openssl(&["genrsa", "-out", "signing.key"]);
        let parameters = json!({
            "iss": provider.issuer(),
            "jwt-type": "rsa",
            "jwt-key-size": "256",
            "key": openssl(&["pkey", "-in", "signing.key"]),
            "cert": openssl(&["pkey", "-in", "signing.key", "-pubout"]),
            "jwks-show": true,
            "auth-type-code-enabled": true,
            "pkce-allowed": true,
            "pkce-required": true,
        });
        let plugin = json!({ "module": "oidc", "name": "oidc", "parameters": parameters });
        provider.call("admin", "POST", "/api/mod/plugin", &plugin);
        let ann =
            json!({ "username": "ann", "password": "password", "scope": ["openid", "g_profile"] });
        provider.call("admin", "POST", "/api/user", &ann);
        provider
    }

    fn issuer(&self) -> String {
        format!("http://{}/api/oidc", self.address)
    }

    /// Registers the client of the authorization request `url`, and acts as the browser of `ann`.
    fn sign_in(&self, url: &str) {
        let redirect_uri = url.split(['?', '&']).find_map(|it| it.strip_prefix("redirect_uri="));
        let client = json!({
            "client_id": "quorate",
            "confidential": true,
            "password": "client-secret",
            "token_endpoint_auth_method": ["client_secret_basic"],
            "authorization_type": ["code"],
            "redirect_uri": [redirect_uri.unwrap().replace("%3A", ":").replace("%2F", "/")],
        });
        self.call("admin", "POST", "/api/client", &client);
        self.call("ann", "PUT", "/api/auth/grant/quorate", &json!({ "scope": "openid" }));
        // The provider's sign-in page adds this parameter once the user has consented.
        let path = format!("{}&g_continue", split_url(url).1);
        let response = self.call("ann", "GET", &path, &Value::Null);
        let (address, path) = split_url(header(&response, "Location"));
        http::get(address, path).unwrap();
    }

    /// Sends a request in a new session of `user`. All users have the default password of `admin`.
    fn call(&self, user: &str, method: &str, path: &str, body: &Value) -> String {
        let send = |method, path, cookie, body: &Value| {
            let headers = [("Content-Type", "application/json"), ("Cookie", cookie)];
            let response = http::request(&self.address, method, path, &headers, &body.to_string());
            let response = response.unwrap();
            assert!(matches!(http::status(&response), Some(200 | 302)), "{path}: {response}");
            response
        };
        let session =
            send("POST", "/api/auth", "", &json!({ "username": user, "password": "password" }));
        let (cookie, _) = header(&session, "Set-Cookie").split_once(';').unwrap();
        send(method, path, cookie, body)
    }
}

fn header<'a>(response: &'a str, name: &str) -> &'a str {
    response.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(": ")).expect(response)
}

/// Splits an HTTP URL into the address and the rest.
fn split_url(url: &str) -> (&str, &str) {
    let rest = url.strip_prefix("http://").unwrap();
    rest.split_at(rest.find('/').unwrap())
}
