//! Creates a CA for a cluster, and certificates for its nodes and clients.

use std::fmt;
use std::fs::{self, DirBuilder, OpenOptions};
use std::io::Write as _;
use std::net::IpAddr;
use std::ops::RangeInclusive;
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::Path;
use std::time::{Duration, SystemTime};

use rcgen::string::Ia5String;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, SanType,
};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;

use crate::directory::{CA_FILE, CERTIFICATE_FILE, KEY_FILE};
use crate::name::{Holder, Name, SCHEME, is_valid_label};
use crate::types::TlsError;

/// The certificate authority of a cluster. Its directory holds `ca.crt` and `ca.key`. Do not copy
/// `ca.key` to the nodes.
pub struct CertificateAuthority {
    domain: String,
    certificate: String,
    issuer: Issuer<'static, KeyPair>,
}

impl fmt::Debug for CertificateAuthority {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CertificateAuthority").field("domain", &self.domain).finish_non_exhaustive()
    }
}

impl CertificateAuthority {
    /// Creates a CA and writes `ca.crt` and `ca.key` to `directory`.
    ///
    /// # Errors
    ///
    /// Fails if `domain` is invalid, or the directory already has a CA or cannot be written.
    pub fn create(directory: &Path, domain: &str) -> Result<CertificateAuthority, TlsError> {
        if !is_valid_label(domain) {
            return Err(TlsError(format!(
                "{domain:?} is not a valid domain: use up to 64 letters, digits, `.`, `-` and `_`"
            )));
        }
        // `ca.crt` alone is the normal case on a node, or after the key was moved offline.
        if let Some(file) = [CA_KEY_FILE, CA_FILE]
            .iter()
            .find(|file| directory.join(file).symlink_metadata().is_ok())
        {
            return Err(TlsError(format!(
                "{} already contains a CA ({file}); a new one would invalidate all its certificates",
                directory.display()
            )));
        }
        let key = new_key()?;
        let params = ca_params(domain)?;
        let certificate = params.self_signed(&key).map_err(failed)?.pem();
        make_directory(directory)?;
        write(&directory.join(CA_FILE), &certificate, 0o644)?;
        write(&directory.join(CA_KEY_FILE), &key.serialize_pem(), 0o600)?;
        Ok(CertificateAuthority {
            domain: domain.to_owned(),
            certificate,
            issuer: Issuer::new(params, key),
        })
    }

    /// Loads the CA from `ca.crt` and `ca.key` in `directory`.
    ///
    /// # Errors
    ///
    /// Fails if the files are missing, or were not written by [`create`](Self::create).
    pub fn open(directory: &Path) -> Result<CertificateAuthority, TlsError> {
        let read = |name: &str| {
            fs::read_to_string(directory.join(name)).map_err(|error| {
                let path = directory.join(name);
                TlsError(format!(
                    "{}: {error}; create a CA with `quorate cert init` or `CertificateAuthority::create`",
                    path.display()
                ))
            })
        };
        let certificate = read(CA_FILE)?;
        let key = read(CA_KEY_FILE)?;
        let domain = CertificateDer::from_pem_slice(certificate.as_bytes()).ok().and_then(|der| {
            let certificate = webpki::EndEntityCert::try_from(&der).ok()?;
            certificate
                .valid_uri_names()
                .find_map(|uri| uri.strip_prefix(SCHEME).map(str::to_owned))
        });
        let domain = domain.ok_or_else(|| {
            TlsError(format!(
                "{} was not created by `quorate cert init` or `CertificateAuthority::create`",
                directory.join(CA_FILE).display()
            ))
        })?;
        let key = KeyPair::from_pem(&key).map_err(failed)?;
        let issuer = Issuer::new(ca_params(&domain)?, key);
        Ok(CertificateAuthority { domain, certificate, issuer })
    }

    /// Issues a certificate and writes it to `directory` with its key and the CA certificate,
    /// replacing existing files. A running node picks them up within seconds.
    ///
    /// `hosts` are the names and addresses at which clients reach a node; `localhost` is always
    /// included.
    ///
    /// # Errors
    ///
    /// Fails if a name is invalid or the directory cannot be written.
    pub fn issue(
        &self,
        holder: &Holder,
        hosts: &[String],
        valid: RangeInclusive<SystemTime>,
        directory: &Path,
    ) -> Result<(), TlsError> {
        let name = Name { domain: self.domain.clone(), holder: holder.clone() };
        if Name::parse(&name.to_string()).is_none() {
            return Err(TlsError(format!(
                "{holder} is not a valid name: use up to 64 letters, digits, `.`, `-` and `_`"
            )));
        }
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, holder.to_string());
        params.subject_alt_names.push(uri(&name.to_string())?);
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.use_authority_key_identifier_extension = true;
        if matches!(holder, Holder::Node(_)) {
            params.extended_key_usages.push(ExtendedKeyUsagePurpose::ServerAuth);
            let own = ["localhost", "127.0.0.1", "::1"].map(str::to_owned);
            for host in own.iter().chain(hosts) {
                params.subject_alt_names.push(match host.parse::<IpAddr>() {
                    Ok(address) => SanType::IpAddress(address),
                    Err(_) => SanType::DnsName(text(host)?),
                });
            }
        }
        params.not_before = (*valid.start()).into();
        params.not_after = (*valid.end()).into();
        let key = new_key()?;
        let certificate = params.signed_by(&key, &self.issuer).map_err(failed)?;
        make_directory(directory)?;
        write(&directory.join(CA_FILE), &self.certificate, 0o644)?;
        write(&directory.join(KEY_FILE), &key.serialize_pem(), 0o600)?;
        write(&directory.join(CERTIFICATE_FILE), &certificate.pem(), 0o644)
    }
}

/// Generates a key pair on the curve P-256. With P-384, the default of `rcgen`, a TLS handshake
/// costs 15 times as much.
fn new_key() -> Result<KeyPair, TlsError> {
    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(failed)
}

fn ca_params(domain: &str) -> Result<CertificateParams, TlsError> {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, format!("Quorate CA for {domain}"));
    params.subject_alt_names.push(uri(&format!("{SCHEME}{domain}"))?);
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    let valid = valid_for(CA_LIFETIME);
    params.not_before = (*valid.start()).into();
    params.not_after = (*valid.end()).into();
    Ok(params)
}

/// Returns a validity period that ends `time` from now. It starts a day ago, to allow for clock
/// skew.
pub fn valid_for(time: Duration) -> RangeInclusive<SystemTime> {
    SystemTime::now() - DAY..=SystemTime::now() + time
}

fn uri(name: &str) -> Result<SanType, TlsError> {
    text(name).map(SanType::URI)
}

fn text(name: &str) -> Result<Ia5String, TlsError> {
    Ia5String::try_from(name).map_err(|_| {
        TlsError(format!("{name:?} is not a valid host name; write non-ASCII names as xn--…"))
    })
}

/// Creates a directory that only its owner can read. One that exists keeps its mode, because it may
/// have other uses; the files with keys have a mode of their own.
fn make_directory(directory: &Path) -> Result<(), TlsError> {
    let made = DirBuilder::new().recursive(true).mode(0o700).create(directory);
    made.map_err(|error| {
        TlsError(format!("cannot create the directory {}: {error}", directory.display()))
    })
}

/// Writes a file under a temporary name and then renames it, so that a reader never sees a partial
/// file.
fn write(path: &Path, text: &str, mode: u32) -> Result<(), TlsError> {
    // An operator who rotates certificates may well have a `ca.new`.
    let new = path.with_extension("quorate-part");
    let written = fs::remove_file(&new).or(Ok(())).and_then(|()| {
        let mut file = OpenOptions::new().write(true).create_new(true).mode(mode).open(&new)?;
        file.write_all(text.as_bytes())?;
        file.sync_all()?;
        fs::rename(&new, path)
    });
    written.map_err(|error| TlsError(format!("cannot write {}: {error}", path.display())))
}

#[expect(clippy::needless_pass_by_value, reason = "for `map_err`")]
fn failed(error: rcgen::Error) -> TlsError {
    TlsError(format!("cannot create the certificate: {error}"))
}

const CA_KEY_FILE: &str = "ca.key";
const DAY: Duration = Duration::from_secs(24 * 3_600);
const CA_LIFETIME: Duration = Duration::from_secs(10 * 365 * 24 * 3_600);
