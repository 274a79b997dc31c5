package backup

import (
	"bytes"
	"crypto"
	"crypto/hmac"
	"crypto/rand"
	"crypto/rsa"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/base64"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"hash/crc32"
	"io"
	"maps"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	. "quorate/tests/fixtures"
	. "quorate/tests/harness"
)

// bucket serves as much of Google's and Azure's protocols as a small backup needs, to callers whose signature it admits.
type bucket struct {
	admits  func(*http.Request) bool
	lock    sync.Mutex
	objects map[string][]byte
}

// serveBucket returns the URL of a bucket named "backups", and the variables with which the program trusts its certificate.
func serveBucket(t *testing.T, admits func(*http.Request) bool) (string, []string) {
	server := httptest.NewUnstartedServer(&bucket{admits: admits, objects: map[string][]byte{}})
	address, authority := server.Listener.Addr().String(), NewAuthority(t, "storage")
	server.TLS = &tls.Config{Certificates: []tls.Certificate{authority.Issue("storage", For(address)).Pair()}}
	server.StartTLS()
	t.Cleanup(server.Close)
	// Even a program that ignored its credentials would ask nobody but this server for others.
	return server.URL, []string{"SSL_CERT_FILE=" + authority.File, "NO_PROXY=127.0.0.1",
		"GCE_METADATA_HOST=" + address, "GCE_METADATA_IP=" + address, "AZURE_MSI_ENDPOINT=" + server.URL, "IDENTITY_ENDPOINT=" + server.URL}
}

func (b *bucket) ServeHTTP(w http.ResponseWriter, request *http.Request) {
	body, err := io.ReadAll(request.Body)
	if err != nil || !b.admits(request) {
		w.WriteHeader(http.StatusForbidden)
		return
	}
	b.lock.Lock()
	defer b.lock.Unlock()
	name, query := strings.TrimPrefix(request.URL.Path, "/backups/"), request.URL.Query()
	content, exists := b.objects[name]
	switch {
	case query.Has("list-type"):
		fmt.Fprintf(w, "<ListBucketResult>%s</ListBucketResult>", b.list(query.Get("prefix"),
			"<Contents><Key>%s</Key><Size>%d</Size><LastModified>2020-01-01T00:00:00Z</LastModified></Contents>"))
	case query.Get("comp") == "list":
		fmt.Fprintf(w, "<EnumerationResults><Blobs>%s</Blobs></EnumerationResults>", b.list(query.Get("prefix"),
			"<Blob><Name>%s</Name><Properties><Content-Length>%d</Content-Length><Content-Type>a/b</Content-Type>"+
				"<Last-Modified>Wed, 01 Jan 2020 00:00:00 GMT</Last-Modified></Properties></Blob>"))
	case query.Get("comp") == "batch":
		w.Header().Set("Content-Type", "multipart/mixed; boundary=part")
		w.WriteHeader(http.StatusAccepted)
		for number, deletion := range regexp.MustCompile(`DELETE /backups/(\S+)`).FindAllSubmatch(body, -1) {
			name, _ := url.PathUnescape(string(deletion[1]))
			delete(b.objects, name)
			fmt.Fprintf(w, "--part\r\nContent-ID: %d\r\n\r\nHTTP/1.1 202 Accepted\r\n\r\n\r\n", number)
		}
		fmt.Fprint(w, "--part--\r\n")
	case request.Method == http.MethodPut:
		b.objects[name] = body
		w.Header().Set("ETag", fmt.Sprintf(`"%x"`, crc32.ChecksumIEEE(body)))
	case !exists:
		w.WriteHeader(http.StatusNotFound)
	case request.Method == http.MethodDelete:
		delete(b.objects, name)
	default:
		w.Header().Set("ETag", fmt.Sprintf(`"%x"`, crc32.ChecksumIEEE(content)))
		http.ServeContent(w, request, "", time.Date(2020, 1, 1, 0, 0, 0, 0, time.UTC), bytes.NewReader(content))
	}
}

func (b *bucket) list(prefix, format string) (entries string) {
	for _, name := range slices.Sorted(maps.Keys(b.objects)) {
		if strings.HasPrefix(name, prefix) {
			entries += fmt.Sprintf(format, name, len(b.objects[name]))
		}
	}
	return entries
}

// moveToCloud gives the place's commands these variables, and returns a member that has them too and backs up to the URL.
func (p *place) moveToCloud(url string, variables []string) *Server {
	p.path, p.environment = url, variables
	s := NewServer(p.t, Programs(p.t).Server, "m")
	s.Environment = variables
	s.Start("", "new")
	s.AwaitReady()
	p.start(s)
	return s
}

func TestABackupToGoogleFollowsItsKeyFile(t *testing.T) {
	p := newPlace(t)
	var valid atomic.Pointer[rsa.PublicKey]
	endpoint, variables := serveBucket(t, func(request *http.Request) bool {
		token := strings.Split(strings.TrimPrefix(request.Header.Get("Authorization"), "Bearer "), ".")
		if len(token) != 3 {
			return false
		}
		signature, _ := base64.RawURLEncoding.DecodeString(token[2])
		hash := sha256.Sum256([]byte(token[0] + "." + token[1]))
		return rsa.VerifyPKCS1v15(valid.Load(), crypto.SHA256, hash[:], signature) == nil
	})
	file := filepath.Join(t.TempDir(), "account.json")
	// rotate revokes the key in the file, and returns the step that puts its successor there.
	rotate := func() func() {
		key, err := rsa.GenerateKey(rand.Reader, 2048)
		Must(t, err)
		der, err := x509.MarshalPKCS8PrivateKey(key)
		Must(t, err)
		account, err := json.Marshal(map[string]string{"client_email": "members@example.com", "private_key_id": "1",
			"private_key": string(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der})), "gcs_base_url": endpoint})
		Must(t, err)
		Must(t, os.WriteFile(file+".new", account, 0o600))
		valid.Store(&key.PublicKey)
		return func() { Must(t, os.Rename(file+".new", file)) }
	}
	rotate()()
	s := p.moveToCloud("gs://backups/prod", append(variables, "GOOGLE_SERVICE_ACCOUNT="+file, "GOOGLE_BASE_URL="+endpoint))
	first := p.write(s, "first")

	install := rotate()
	PutKey(t, s, "k", "second")
	p.await(s, 1, "403 Forbidden")
	install()
	p.await(s, 0, "Everything is uploaded.")
	p.expect(p.value("--at", first), 0, "first")
	p.expect(p.value(), 0, "second")
}

func TestABackupToAzureIsSignedWithTheAccountsKey(t *testing.T) {
	p := newPlace(t)
	key := []byte("the key of the account")
	endpoint, variables := serveBucket(t, func(request *http.Request) bool {
		signer := hmac.New(sha256.New, key)
		io.WriteString(signer, textThatAzureSigns(request, "members"))
		return request.Header.Get("Authorization") == "SharedKey members:"+base64.StdEncoding.EncodeToString(signer.Sum(nil))
	})
	var tunnels atomic.Int64
	proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		tunnels.Add(1)
		tunnel(w, strings.TrimPrefix(endpoint, "https://"))
	}))
	t.Cleanup(proxy.Close)
	variables = append(variables, "HTTPS_PROXY="+proxy.URL)
	// A secret that was made from a file often ends in a newline.
	s := p.moveToCloud("az://backups/prod", append(variables, "AZURE_STORAGE_ENDPOINT="+endpoint,
		"AZURE_STORAGE_ACCOUNT_NAME=members", "AZURE_STORAGE_ACCOUNT_KEY="+base64.StdEncoding.EncodeToString(key)+"\n"))
	first := p.write(s, "first")
	p.write(s, "second")
	p.expect(p.value("--at", first), 0, "first")
	p.expect(p.value(), 0, "second")

	if tunnels.Load() != 0 {
		t.Error("NO_PROXY has no effect")
	}
	p.environment = append(slices.Clone(p.environment), "NO_PROXY=other.invalid")
	p.expect(p.value(), 0, "second")
	if tunnels.Load() == 0 {
		t.Error("HTTPS_PROXY has no effect")
	}

	p.environment = append(p.environment, "AZURE_STORAGE_ACCOUNT_KEY="+base64.StdEncoding.EncodeToString([]byte("another")))
	p.expect(p.backup("list"), 1, "403 Forbidden")
}

// tunnel answers a CONNECT request with a connection to the address.
func tunnel(w http.ResponseWriter, address string) {
	to, err := net.Dial("tcp", address)
	if err != nil {
		w.WriteHeader(http.StatusBadGateway)
		return
	}
	defer to.Close()
	from, buffered, err := http.NewResponseController(w).Hijack()
	if err != nil {
		return
	}
	defer from.Close()
	io.WriteString(from, "HTTP/1.1 200 OK\r\n\r\n")
	go io.Copy(to, buffered)
	io.Copy(from, to)
}

func textThatAzureSigns(request *http.Request, account string) string {
	lines := []string{request.Method}
	for _, name := range strings.Fields(`Content-Encoding Content-Language Content-Length Content-MD5 Content-Type Date
		If-Modified-Since If-Match If-None-Match If-Unmodified-Since Range`) {
		value := request.Header.Get(name)
		if name == "Content-Length" && value == "0" {
			value = ""
		}
		lines = append(lines, value)
	}
	for _, name := range slices.Sorted(maps.Keys(request.Header)) {
		if strings.HasPrefix(name, "X-Ms-") {
			lines = append(lines, strings.ToLower(name)+":"+request.Header.Get(name))
		}
	}
	lines = append(lines, "/"+account+request.URL.EscapedPath())
	query := request.URL.Query()
	for _, name := range slices.Sorted(maps.Keys(query)) {
		lines = append(lines, name+":"+query.Get(name))
	}
	return strings.Join(lines, "\n")
}
