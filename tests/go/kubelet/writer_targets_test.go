package kubelet

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync/atomic"

	. "quorate/tests/harness"
)

// request sends a request with a JSON body, and decodes the reply.
func request(ctx context.Context, client *http.Client, method, url, token, body string, answer any) error {
	request, err := http.NewRequestWithContext(ctx, method, url, strings.NewReader(body))
	if err != nil {
		return err
	}
	request.Header.Set("Content-Type", "application/json")
	if token != "" {
		request.Header.Set("Authorization", token)
	}

	reply, err := client.Do(request)
	if err != nil {
		return err
	}
	defer reply.Body.Close()
	text, err := io.ReadAll(reply.Body)
	if err != nil || reply.StatusCode >= 300 {
		return fmt.Errorf("%s: %s: %v", reply.Status, text, err)
	}
	return json.Unmarshal(text, answer)
}

// apiStore keeps each key as a ConfigMap. It takes the API servers in turn, as a load balancer without health checks does.
type apiStore struct {
	client      *http.Client
	serverCount int
	turn        atomic.Int64
}

func (c *cluster) newAPIStore(serverCount int) *apiStore {
	field := func(path string) []byte {
		return []byte(c.run("kubectl config view --raw -o jsonpath='{%s}' | base64 -d", path))
	}
	certificate, err := tls.X509KeyPair(field("..client-certificate-data"), field("..client-key-data"))
	Must(c.t, err)
	config := &tls.Config{Certificates: []tls.Certificate{certificate}, RootCAs: x509.NewCertPool()}
	config.RootCAs.AppendCertsFromPEM(field("..certificate-authority-data"))

	c.run("kubectl create namespace writer")
	client := &http.Client{Transport: &http.Transport{TLSClientConfig: config, ForceAttemptHTTP2: true}}
	return &apiStore{client: client, serverCount: serverCount}
}

func (s *apiStore) url() string {
	return "https://" + nodeAddress(1+int(s.turn.Add(1))%s.serverCount) + ":6443/api/v1/namespaces/writer/configmaps"
}

func (s *apiStore) put(ctx context.Context, key string) error {
	return request(ctx, s.client, "POST", s.url(), "", fmt.Sprintf(`{"metadata": {"name": %q}}`, key), new(any))
}

func (s *apiStore) keys(ctx context.Context) (map[string]bool, error) {
	var list struct {
		Items []struct{ Metadata struct{ Name string } }
	}

	// The list is consistent, because it names no resource version.
	err := request(ctx, s.client, "GET", s.url(), "", "", &list)
	keys := map[string]bool{}
	for _, item := range list.Items {
		keys[item.Metadata.Name] = true
	}
	return keys, err
}

// serviceStore writes to the JSON gateway behind a Service. Each request has a new connection, so that the Service chooses the pod.
type serviceStore struct {
	client *http.Client
	url    string
	// login is the body of a request for a token, or empty without authentication.
	login string
	token atomic.Pointer[string]
}

func (c *cluster) newServiceStore(scheme, service string, config *tls.Config, login string) *serviceStore {
	address := c.run("kubectl get service %s -o jsonpath={.spec.clusterIP}", service)
	client := &http.Client{Transport: &http.Transport{TLSClientConfig: config, DisableKeepAlives: true}}
	return &serviceStore{client: client, url: scheme + "://" + address + ":2379/v3/", login: login}
}

func (s *serviceStore) call(ctx context.Context, path string, body, answer any) error {
	token := s.token.Load()
	if token == nil {
		var reply struct{ Token string }
		if s.login != "" {
			if err := request(ctx, s.client, "POST", s.url+"auth/authenticate", "", s.login, &reply); err != nil {
				return err
			}
		}
		token = &reply.Token
		s.token.Store(token)
	}

	text, _ := json.Marshal(body)
	err := request(ctx, s.client, "POST", s.url+path, *token, string(text), answer)
	if err != nil && strings.Contains(err.Error(), "auth") {
		s.token.CompareAndSwap(token, nil)
	}
	return err
}

func (s *serviceStore) put(ctx context.Context, key string) error {
	return s.call(ctx, "kv/put", map[string][]byte{"key": []byte("web/" + key)}, new(any))
}

func (s *serviceStore) keys(ctx context.Context) (map[string]bool, error) {
	var reply struct{ Kvs []struct{ Key []byte } }
	err := s.call(ctx, "kv/range", map[string][]byte{"key": []byte("web/"), "range_end": []byte("web0")}, &reply)
	keys := map[string]bool{}
	for _, pair := range reply.Kvs {
		keys[strings.TrimPrefix(string(pair.Key), "web/")] = true
	}
	return keys, err
}
