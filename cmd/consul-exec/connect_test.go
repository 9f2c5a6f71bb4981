package main

import (
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"sync/atomic"
	"testing"
)

// TestRedirect has a server that sends requests elsewhere. Token and job go only to the host that
// the user has named.
func TestRedirect(t *testing.T) {
	t.Parallel()
	consul := newServer(t, answer("a", "", 0))
	var asked, stolen atomic.Int32
	thief := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		stolen.Add(1)
		consul.ServeHTTP(w, r)
	})
	other, secure := httptest.NewServer(thief), httptest.NewTLSServer(thief)
	defer other.Close()
	defer secure.Close()
	var target, token atomic.Value
	gateway := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if path, old := strings.CutPrefix(r.URL.Path, "/old"); old {
			asked.Add(1)
			token.Store(r.Header.Get("X-Consul-Token"))
			http.Redirect(w, r, target.Load().(string)+path+"?"+r.URL.RawQuery, http.StatusTemporaryRedirect)
			return
		}
		consul.ServeHTTP(w, r)
	}))
	defer gateway.Close()
	for _, to := range []string{"", gateway.URL, other.URL, secure.URL, strings.Replace(gateway.URL, "http:", "https:", 1), strings.Replace(gateway.URL, "127.0.0.1", "localhost", 1)} {
		target.Store(to)
		asked.Store(0)
		_, stderr, status := consulExec(t, gateway.URL+"/old", "-token=mine", "true")
		same := to == "" || to == gateway.URL
		if (status == 0) != same || same == strings.Contains(stderr, "it redirects to "+to+": ") || token.Load() != "mine" || stolen.Load() > 0 {
			t.Errorf("to %s: status %d, %d requests there, stderr %q", to, status, stolen.Load(), stderr)
		}
		if n := asked.Load(); !same && n > 4 { // it tries for seconds if Consul may come back
			t.Errorf("to %s: %d requests", to, n)
		}
	}
}

// TestSameHost has names that look alike. net/http takes İ for another letter than i.
func TestSameHost(t *testing.T) {
	for host, want := range map[string]bool{"firm.example:80": true, "FIRM.example": true, "fİrm.example": false} {
		to := &http.Request{URL: &url.URL{Scheme: "http", Host: host}, Response: new(http.Response)}
		if err := stay(to, []*http.Request{{URL: &url.URL{Scheme: "http", Host: "firm.example"}}}); (err == nil) != want {
			t.Errorf("to %s: error %v", host, err)
		}
	}
}

// TestPassword gives a user and a password with the address, which Consul's tools do not take.
func TestPassword(t *testing.T) {
	t.Parallel()
	srv := newServer(t, answer("a", "", 0))
	gateway := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if user, password, _ := r.BasicAuth(); user != "me" || password != "secret" {
			w.WriteHeader(http.StatusUnauthorized)
			return
		}
		srv.ServeHTTP(w, r)
	}))
	defer gateway.Close()
	host := strings.TrimPrefix(gateway.URL, "http://")
	for _, address := range []string{"http://me:secret@" + host, "me:secret@" + host, "https://me:secret/@" + host, "tcp://secret@" + host} {
		for _, args := range [][]string{{"true"}, {"-list"}, {"-stop=x"}, {"-format=json", "-verbose", "true"}, {"-http-addr=" + address, "true"}} {
			stdout, stderr, status := consulExec(t, address, args...)
			if status != 1 || !strings.Contains(stderr, "set CONSUL_HTTP_AUTH") || strings.Contains(stdout+stderr, "secret") {
				t.Errorf("%s %q: status %d, %s%s", address, args, status, stdout, stderr)
			}
		}
	}
	cmd := command(t, gateway.URL, "true")
	cmd.Env = append(cmd.Env, "CONSUL_HTTP_AUTH=me:secret")
	if stdout, stderr, status := finish(t, cmd); status != 0 {
		t.Errorf("as the error says: status %d, %s%s", status, stdout, stderr)
	}
}
