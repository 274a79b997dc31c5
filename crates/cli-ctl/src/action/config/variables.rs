//! Turns keys into environment variables for a command.

use std::collections::{BTreeMap, BTreeSet};

use quorate_go_compat::flags::Values;
use quorate_go_compat::{quote, word};

use quorate_cli_common::child::VARIABLE_BYTES_MAX;

/// The variables that make the loader, a shell or an interpreter run other code, or that configure Quorate's own tools.
/// Permission to write a setting must not allow code execution. A final `*` matches any suffix.
const DANGEROUS_VARIABLES: &str = "LD_* DYLD_* GLIBC_TUNABLES GCONV_PATH LOCPATH NLSPATH MALLOC_TRACE HOSTALIASES \
    OPENSSL_CONF OPENSSL_ENGINES OPENSSL_MODULES PATH HOME SHELL IFS CDPATH PS4 SHELLOPTS BASHOPTS BASH_* ZDOTDIR \
    PYTHONPATH PYTHONHOME PYTHONSTARTUP PYTHONUSERBASE PYTHONWARNINGS PERL5* PERLLIB RUBYOPT RUBYLIB GEM_HOME GEM_PATH \
    NODE_OPTIONS NODE_PATH CLASSPATH JAVA_TOOL_OPTIONS JDK_JAVA_OPTIONS _JAVA_OPTIONS DOTNET_STARTUP_HOOKS CORECLR_* \
    PHPRC PHP_INI_SCAN_DIR LUA_INIT* LUA_PATH* LUA_CPATH* ETCDCTL_* QUORATE_GUARD";

/// The most bytes of all variables. With the usual stack, Linux takes twice as much, together with the arguments.
const BYTES_MAX: usize = 1 << 20;

/// The variables that keys may set.
pub(super) struct Rules {
    overrides: bool,
    allowed: Vec<String>,
}

/// The variables of one revision.
#[derive(Clone, Default)]
pub(super) struct Variables {
    pub(super) values: BTreeMap<String, String>,
    /// A line for each key that makes no variable.
    pub(super) warnings: BTreeSet<String>,
}

impl Rules {
    pub(super) fn read(values: &Values) -> Self {
        Self { overrides: values.is_set("override"), allowed: values.list("allow") }
    }

    /// Returns the variables of some keys, which are given without their prefix.
    pub(super) fn variables(&self, keys: &[(&[u8], &[u8])]) -> Result<Variables, String> {
        let mut variables = Variables::default();
        let mut origins = BTreeMap::new();

        // Some programs write a key that ends in a slash for each directory.
        for &(key, value) in
            keys.iter().filter(|(key, value)| !(key.is_empty() || key.ends_with(b"/") && value.is_empty()))
        {
            let letter = |byte: &u8| if byte.is_ascii_alphanumeric() { byte.to_ascii_uppercase().into() } else { '_' };
            let name: String = key.iter().map(letter).collect();

            if let Some(reason) = self.refusal(&name, value) {
                variables.warnings.insert(format!("the key {} is left out: {reason}", quote(key)));
            } else if let Some(other) = origins.insert(name.clone(), key) {
                return Err(format!("the keys {} and {} both make {name}; rename one", quote(other), quote(key)));
            } else {
                variables.values.insert(name, word::from_bytes(value));
            }
        }

        if variables.values.iter().map(|(name, value)| name.len() + value.len() + size_of::<usize>()).sum::<usize>()
            > BYTES_MAX
        {
            return Err("the variables have more than 1 MiB; use a longer prefix".to_owned());
        }
        Ok(variables)
    }

    fn refusal(&self, name: &str, value: &[u8]) -> Option<String> {
        let fits = |pattern: &str| pattern.strip_suffix('*').map_or(name == pattern, |start| name.starts_with(start));

        if value.contains(&0) || name.len() + value.len() > VARIABLE_BYTES_MAX {
            Some("a variable cannot hold a zero byte, or more than 100 KiB".to_owned())
        } else if self.allowed.iter().any(|allowed| allowed == name) {
            None
        } else if DANGEROUS_VARIABLES.split(' ').any(fits) {
            Some(format!("{name} controls how programs are loaded or run; --allow={name} lets the key set it"))
        } else if !self.overrides && std::env::var_os(name).is_some() {
            Some(format!("{name} is already set; --override lets the key replace it"))
        } else {
            None
        }
    }
}

impl Variables {
    pub(super) fn pairs(&self) -> Vec<(&str, String)> {
        self.values.iter().map(|(name, value)| (name.as_str(), value.clone())).collect()
    }
}
