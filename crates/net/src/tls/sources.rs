//! The files of one side of TLS: its own certificate, the CAs and the revocations.
//!
//! Each kind is read again by itself, so a broken key file does not hold back a revocation or the removal of a CA.

use super::files::{self, CertificateAuthorities, TlsError};
use super::reload::Reloading;
use super::revocable::Revocations;
use super::settings::TlsSettings;
use parking_lot::Mutex;
use rustls::sign::CertifiedKey;
use std::sync::Arc;
use std::time::Instant;

/// This side's certificate and key, if it has any.
pub(super) type OwnKeyPair = Option<Arc<CertifiedKey>>;

type Build<C> = Box<dyn Fn(OwnKeyPair, Option<CertificateAuthorities>) -> Result<C, TlsError> + Send + Sync>;

/// The files, and the configuration `C` that is built from them.
pub(super) struct Sources<C> {
    own: Reloading<OwnKeyPair>,
    authorities: Reloading<Option<CertificateAuthorities>>,
    /// It is `None` without a revocation list.
    pub(super) revocations: Option<Arc<Revocations>>,
    build: Build<C>,
    built: Mutex<Built<C>>,
}

/// A configuration, and the parts that it was built from.
struct Built<C> {
    own: Arc<OwnKeyPair>,
    authorities: Arc<Option<CertificateAuthorities>>,
    config: Arc<C>,
}

impl<C> Sources<C> {
    /// Reads the CAs and the revocations. The CAs are skipped unless `verifies` is set.
    pub(super) fn new(
        settings: &TlsSettings,
        own: Reloading<OwnKeyPair>,
        verifies: bool,
        build: impl Fn(OwnKeyPair, Option<CertificateAuthorities>) -> Result<C, TlsError> + Send + Sync + 'static,
    ) -> Result<Self, TlsError> {
        let path = settings.trusted_ca_file.clone();
        let authorities = Reloading::new(Vec::from_iter(path.clone()), move || {
            verifies.then(|| files::authorities(path.as_deref())).transpose()
        })?;

        let now = Instant::now();
        let (first_own, first_authorities) = (own.current(now), authorities.current(now));
        let config = Arc::new(build(OwnKeyPair::clone(&first_own), Option::clone(&first_authorities))?);
        let built = Mutex::new(Built { own: first_own, authorities: first_authorities, config });

        let revocations = settings.crl_file.as_deref().map(Revocations::read).transpose()?.map(Arc::new);
        Ok(Self { own, authorities, revocations, build: Box::new(build), built })
    }

    /// The configuration of the newest good files.
    pub(super) fn config(&self) -> Arc<C> {
        let mut built = self.built.lock();
        let now = Instant::now();
        let (own, authorities) = (self.own.current(now), self.authorities.current(now));
        if Arc::ptr_eq(&own, &built.own) && Arc::ptr_eq(&authorities, &built.authorities) {
            return built.config.clone();
        }

        match (self.build)(OwnKeyPair::clone(&own), Option::clone(&authorities)) {
            Ok(config) => built.config = Arc::new(config),
            Err(error) => tracing::error!(error = error.to_string(), "cannot use the changed TLS files together"),
        }
        (built.own, built.authorities) = (own, authorities);
        built.config.clone()
    }

    pub(super) fn own(&self) -> Arc<OwnKeyPair> {
        self.own.current(Instant::now())
    }
}
