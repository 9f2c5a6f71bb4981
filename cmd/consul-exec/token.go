package main

import (
	"cmp"
	"errors"
	"fmt"
	"net/http"
	"os"
	"strings"
	"sync"
	"unicode"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/cmd/consul-exec/internal/textfile"
)

// The library reads token files in UTF-8 only. This file adds the UTF-16 that PowerShell writes.

const (
	maxTokenFileSize = 64 << 10 // as in the library
	tokenHeader      = "X-Consul-Token"
)

// newClient is like [consulexec.NewClient], but also accepts a token file in UTF-16.
func newClient(config *api.Config) (*api.Client, error) {
	// As in the library, -token takes precedence over a file that only the environment names.
	environment := api.DefaultConfig()
	path := config.TokenFile
	hasOwnToken := config.Token != environment.Token
	if path == "" || (hasOwnToken && path == environment.TokenFile) {
		return consulexec.NewClient(config)
	}

	content, err := readTokenFile(path)
	if err != nil {
		return nil, fmt.Errorf("read the token file: %w", err)
	}
	canReadAgain := isRegularFile(path)
	if canReadAgain && textfile.Decode(content) == content {
		return consulexec.NewClient(config)
	}

	token, err := parseToken(content)
	if err != nil {
		return nil, fmt.Errorf("read the token file: %s %w", path, err)
	}
	config.Token = cmp.Or(token, config.Token)
	config.TokenFile = ""
	if err := os.Unsetenv(api.HTTPTokenFileEnvName); err != nil { // the library would fall back on it
		return nil, err
	}

	client, err := consulexec.NewClient(config)
	if err == nil && canReadAgain {
		httpClient := config.HttpClient // which client uses
		httpClient.Transport = &tokenTransport{base: httpClient.Transport, path: path, last: config.Token}
	}
	return client, err
}

func isRegularFile(path string) bool {
	info, err := os.Stat(path)
	return err == nil && info.Mode().IsRegular()
}

func readTokenFile(path string) (string, error) {
	file, err := os.Open(path)
	if err != nil {
		return "", err
	}
	defer file.Close()

	content, err := textfile.Read(file, maxTokenFileSize)
	if err != nil {
		return "", fmt.Errorf("%s: %w", path, err)
	}
	return content, nil
}

func parseToken(content string) (string, error) {
	token := strings.TrimSpace(strings.TrimPrefix(textfile.Decode(content), textfile.ByteOrderMark))
	if strings.ContainsFunc(token, unicode.IsControl) {
		return "", errors.New("has several lines or a control character: want only the token")
	}
	return token, nil
}

// A tokenTransport sends each request with the current token in a file, so that it can be rotated.
type tokenTransport struct {
	base http.RoundTripper
	path string

	mu   sync.Mutex
	last string // used while the file is empty, invalid or missing
}

// RoundTrip implements [http.RoundTripper].
func (t *tokenTransport) RoundTrip(request *http.Request) (*http.Response, error) {
	request = request.Clone(request.Context())
	request.Header.Set(tokenHeader, t.token())
	return t.base.RoundTrip(request)
}

func (t *tokenTransport) token() string {
	t.mu.Lock()
	defer t.mu.Unlock()

	content, err := readTokenFile(t.path)
	if err != nil {
		return t.last
	}
	if token, err := parseToken(content); err == nil && token != "" {
		t.last = token
	}
	return t.last
}
