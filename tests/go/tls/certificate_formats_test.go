package tls

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	. "quorate/tests/harness"
)

// The functions of a script that makes certificates as people do, with openssl.
const opensslTools = `
key() { [ -e $1.key ] || openssl genpkey -algorithm ec -pkeyopt ec_paramgen_curve:P-256 -out $1.key; }
issue() {
  name=$1 by=$2; shift 2; key $name
  printf '%s\n' "$@" > $name.ext
  openssl req -new -key $name.key -subj /CN=$name | openssl x509 -req -CA $by.crt -CAkey $by.key -days ${DAYS:-2} ${1:+-extfile $name.ext} -out $name.crt
  [ $by = ca ] || cat $by.crt >> $name.crt
}
key ca; openssl req -x509 -key ca.key -subj /CN=ca -out ca.crt
`

// workshop is a folder of certificates.
type workshop struct {
	t      *testing.T
	folder string
}

func withOpenssl(t *testing.T, script string) workshop {
	w := workshop{t, t.TempDir()}
	command := exec.Command("bash", "-ec", opensslTools+script)
	command.Dir = w.folder
	if said, err := command.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, said)
	}
	return w
}

func (w workshop) file(name string) string { return filepath.Join(w.folder, name) }

// client trusts the authority, and shows a certificate whether the server asks for its issuer or not.
func (w workshop) client(name string) *tls.Config {
	authority, err := os.ReadFile(w.file("ca.crt"))
	Must(w.t, err)
	pair, err := tls.LoadX509KeyPair(w.file(name+".crt"), w.file(name+".key"))
	Must(w.t, err)
	config := &tls.Config{RootCAs: x509.NewCertPool(), ServerName: "m0.etcd",
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &pair, nil }}
	config.RootCAs.AppendCertsFromPEM(authority)
	return config
}

func (w workshop) serve(t *testing.T, binary, name, key string) *Server {
	s := NewServer(t, binary, "m0")
	s.Secure(w.client(name), "--cert-file", w.file(name+".crt"), "--key-file", w.file(key), "--trusted-ca-file", w.file("ca.crt"))
	s.Start("", "new")
	s.AwaitReady()
	return s
}

func TestCertificatesThatGoTakes(t *testing.T) {
	t.Parallel()
	w := withOpenssl(t, `
ca=basicConstraints=critical,CA:TRUE
issue server ca subjectAltName=DNS:*.etcd $ca
issue says-ca ca $ca
issue version-1 ca
issue any-usage ca extendedKeyUsage=anyExtendedKeyUsage
issue policy ca certificatePolicies=critical,1.3.6.1.4.1.99999.1 $ca,pathlen:0
issue middle ca $ca extendedKeyUsage=anyExtendedKeyUsage certificatePolicies=critical,1.3.6.1.4.1.99999.1
issue below middle extendedKeyUsage=clientAuth $ca
issue old-below middle

issue servers-only ca extendedKeyUsage=serverAuth $ca
DAYS=-1 issue expired ca $ca
issue leaf ca basicConstraints=CA:FALSE
issue below-leaf leaf $ca
issue below-version-1 version-1 $ca
issue unknown-extension ca 1.3.6.1.4.1.99999.2=critical,ASN1:NULL
issue forged ca $ca
mkdir other; cd other; key ca; openssl req -x509 -key ca.key -subj /CN=ca -out ca.crt; issue stranger ca $ca; mv stranger.* ..; cd ..

issue constrained ca $ca 'nameConstraints=critical,permitted;URI:example.test'
issue by-uri constrained subjectAltName=URI:spiffe://example.test/app`)

	// Another name under the old signature.
	text, err := os.ReadFile(w.file("forged.crt"))
	Must(t, err)
	block, _ := pem.Decode(text)
	block.Bytes = []byte(strings.Replace(string(block.Bytes), "forged", "FORGED", 1))
	Must(t, os.WriteFile(w.file("forged.crt"), pem.EncodeToMemory(block), 0o600))

	OnBoth(t, func(t *testing.T, binary string) {
		s := w.serve(t, binary, "server", "server.key")
		for _, name := range []string{"says-ca", "version-1", "any-usage", "policy", "below", "old-below"} {
			for _, version := range []uint16{tls.VersionTLS12, tls.VersionTLS13} {
				config := w.client(name)
				config.MaxVersion = version
				if _, err := letIn(s, config); err != nil {
					t.Errorf("%s: %v", name, err)
				}
			}
		}
		for _, name := range []string{"servers-only", "expired", "below-leaf", "below-version-1", "unknown-extension", "forged", "stranger"} {
			if _, err := letIn(s, w.client(name)); err == nil {
				t.Errorf("%s is let in", name)
			}
		}
	})

	t.Run("a rare kind is refused with its reason", func(t *testing.T) {
		t.Parallel()
		s := w.serve(t, Programs(t).Server, "server", "server.key")
		if _, err := letIn(s, w.client("by-uri")); err == nil {
			t.Error("the constraint was not checked")
		}
		Eventually(t, ReadyLimit, "the reason", func() error {
			if !strings.Contains(s.LogText(), "is not about DNS names or IP addresses") {
				return Wanted("it is not in the log")
			}
			return nil
		})
	})
}

// Whoever may sign can name any user.
func TestOnlyAuthoritiesSign(t *testing.T) {
	t.Parallel()
	w := withOpenssl(t, `
ca=basicConstraints=critical,CA:TRUE
trusted() {
  root=$1; shift; key $root; printf '%s\n' "$@" > $root.ext
  openssl req -new -key $root.key -subj /CN=$root | openssl x509 -req -key $root.key -days ${DAYS:-2} ${1:+-extfile $root.ext} -out $root.crt
  cat $root.crt >> ca.crt; DAYS=2 issue by-$root $root basicConstraints=CA:FALSE
}
issue server ca subjectAltName=DNS:m0.etcd
trusted version-1
trusted shallow $ca,pathlen:0
trusted pinned basicConstraints=CA:FALSE
trusted silent extendedKeyUsage=clientAuth
trusted no-signer $ca keyUsage=digitalSignature
trusted servers $ca extendedKeyUsage=serverAuth
trusted unknown $ca 1.3.6.1.4.1.99999.2=critical,ASN1:NULL
DAYS=-1 trusted expired $ca
issue middle shallow $ca; issue too-deep middle basicConstraints=CA:FALSE
issue user ca $ca keyUsage=critical,digitalSignature; issue by-user user basicConstraints=CA:FALSE
openssl genrsa -out weak.key 1024; trusted weak $ca`)

	OnBoth(t, func(t *testing.T, binary string) {
		s := w.serve(t, binary, "server", "server.key")
		for _, name := range []string{"by-version-1", "by-shallow", "pinned", "user"} {
			if _, err := letIn(s, w.client(name)); err != nil {
				t.Errorf("%s: %v", name, err)
			}
		}
		for _, name := range []string{"by-pinned", "by-silent", "by-no-signer", "by-servers", "by-unknown", "unknown", "by-expired", "too-deep", "by-user"} {
			if _, err := letIn(s, w.client(name)); err == nil {
				t.Errorf("%s is let in", name)
			}
		}
	})

	t.Run("a weak authority is named", func(t *testing.T) {
		t.Parallel()
		s := w.serve(t, Programs(t).Server, "server", "server.key")
		if _, err := letIn(s, w.client("by-weak")); err == nil {
			t.Error("it is let in")
		}
		Eventually(t, ReadyLimit, "the reason", func() error {
			if !strings.Contains(s.LogText(), "the key of a CA is too small") {
				return Wanted("it is not in the log")
			}
			return nil
		})
	})
}

func TestCommonNamesInOldEncodings(t *testing.T) {
	t.Parallel()
	w := withOpenssl(t, `
for mask in 0x800 0x4; do
  key $mask; printf '[req]\ndistinguished_name=d\nstring_mask=MASK:%s\n[d]\n' $mask > mask.cnf
  openssl req -config mask.cnf -new -key $mask.key -subj /CN=root | openssl x509 -req -CA ca.crt -CAkey ca.key -out $mask.crt
done
issue server ca subjectAltName=DNS:m0.etcd`)

	OnBoth(t, func(t *testing.T, binary string) {
		s := w.serve(t, binary, "server", "server.key")
		s.Kill()
		s.AddFlags("--client-cert-auth")
		s.Start("", "new")
		s.AwaitReady()

		as := func(name, line string) {
			flags := []string{"--endpoints", s.ClientURL, "--insecure-skip-tls-verify", "--cert", w.file(name + ".crt"), "--key", w.file(name + ".key")}
			if said, err := exec.Command(Programs(t).PeerControl, append(flags, strings.Fields(line)...)...).CombinedOutput(); err != nil {
				t.Errorf("%s as %s: %v: %s", line, name, err, said)
			}
		}
		as("server", "user add root --no-password")
		as("server", "role add root")
		as("server", "user grant-role root root")
		as("server", "auth enable")
		as("0x800", "put a b")
		as("0x4", "put a b")
	})
}

// The tools connect to sockets by the name of their file, which needs no name server.
func TestAShortWildcardNamesItsHosts(t *testing.T) {
	t.Parallel()
	w := withOpenssl(t, `issue server ca subjectAltName=DNS:*.etcd basicConstraints=CA:TRUE; issue old ca`)
	for host, isNamed := range map[string]bool{"m0.etcd": true, "a.m0.etcd": false, "etcd": false} {
		url := "unixs://" + host + ":1"
		s := NewServer(t, Programs(t).Server, "m0")
		s.AddFlags("--listen-client-urls", s.ClientURL+","+url, "--cert-file", w.file("server.crt"), "--key-file", w.file("server.key"),
			"--trusted-ca-file", w.file("ca.crt"))
		s.WorkDir = t.TempDir()
		s.Start("", "new")
		s.AwaitReady()

		for _, control := range []string{Programs(t).Control, Programs(t).PeerControl} {
			command := exec.Command(control, "--endpoints", url, "--cacert", w.file("ca.crt"), "--cert", w.file("old.crt"), "--key", w.file("old.key"),
				"--command-timeout", map[bool]string{true: "30s", false: "1s"}[isNamed], "get", "key")
			command.Dir = s.WorkDir
			if said, err := command.CombinedOutput(); (err == nil) != isNamed {
				t.Errorf("%s at %s: %v %s", control, host, err, said)
			}
		}
	}
}

func TestKeysThatGoReads(t *testing.T) {
	t.Parallel()
	w := withOpenssl(t, `
openssl genrsa -out rsa.key 2048; openssl genrsa -out large.key 4352; openssl genrsa -3 -out small-exponent.key 2048
openssl genrsa -out short.key 2047
for name in rsa large small-exponent short ec; do issue $name ca subjectAltName=DNS:m0.etcd; done
sed 's/PRIVATE KEY/RSA PRIVATE KEY/' rsa.key > rsa.labelled
openssl rsa -in rsa.key -traditional | sed 's/RSA PRIVATE/PRIVATE/' > rsa.unlabelled
sed 's/PRIVATE KEY/EC PRIVATE KEY/' ec.key > ec.labelled
{ openssl ecparam -name prime256v1; openssl ec -in ec.key | sed 's/EC PRIVATE/ECDSA PRIVATE/; s/$/\r/'; } > ec.odd
sed '1a Comment: ours' ec.key > ec.headed
openssl ec -in ec.key -no_public > ec.bare`)

	OnBoth(t, func(t *testing.T, binary string) {
		for _, key := range []string{"rsa.labelled", "rsa.unlabelled", "ec.labelled", "ec.odd", "ec.bare", "ec.headed", "large.key", "small-exponent.key", "short.key"} {
			name, _, _ := strings.Cut(key, ".")
			s := w.serve(t, binary, name, key)
			old := w.client(name)
			old.MaxVersion = tls.VersionTLS12
			if _, err := letIn(s, old); err != nil {
				t.Errorf("%s with TLS 1.2: %v", key, err)
			}
			s.Kill()
		}
	})
}

func TestAdviceFitsTheCause(t *testing.T) {
	t.Parallel()
	authority, strangers := NewAuthority(t, "authority"), NewAuthority(t, "strangers")
	good, bad := authority.Issue("good", nil), strangers.Issue("bad", nil)
	secure, plain := server(t, Programs(t).Server, authority, "--trusted-ca-file", authority.File), Single(t, Programs(t).Server)
	secure.TLS = authority.Trusting(good)
	secure.Start("", "new")
	secure.AwaitReady()
	misnamed := NewServer(t, Programs(t).Server, "m0")
	misnamed.AddFlags("--cert-file", good.CertFile, "--key-file", good.KeyFile, "--listen-client-urls", misnamed.ClientURL+",https://"+misnamed.Endpoint())
	misnamed.Start("", "new")
	misnamed.AwaitReady()
	pair := StartCluster(t, Programs(t).Server, 2)
	pair.Members[1].Kill()

	quorate := filepath.Join(filepath.Dir(Programs(t).Control), "quorate")
	for advice, flags := range map[string][]string{
		"start a member":             {"http://" + Address(t)},
		"with --cacert":              {secure.ClientURL, "--cacert", strangers.File},
		"--cert":                     {secure.ClientURL, "--cacert", authority.File},
		"client certificate":         {secure.ClientURL, "--cacert", authority.File, "--cert", bad.CertFile, "--key", bad.KeyFile},
		"certificate for this name":  {"https://" + misnamed.Endpoint(), "--cacert", authority.File},
		"https://":                   {"http://" + secure.Endpoint()},
		"http://":                    {"https://" + plain.Endpoint()},
		"client port":                {plain.PeerURL},
		"check its path":             {"unix://" + filepath.Join(t.TempDir(), "none")},
		"the cluster has no quorum,": {pair.Members[0].ClientURL},
	} {
		t.Run(advice, func(t *testing.T) {
			t.Parallel()
			said, _ := exec.Command(quorate, append([]string{"ctl", "put", "a", "b", "--command-timeout=3s", "--endpoints"}, flags...)...).CombinedOutput()
			if _, given, _ := strings.Cut(string(said), "What to do: "); !strings.Contains(given, advice) {
				t.Errorf("%s", said)
			}
		})
	}
}
