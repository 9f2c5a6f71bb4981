// Package credentials creates TLS certificates for tests, and replaces credential files in the way
// that a renewal does.
package credentials

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"net"
	"os"
	"testing"
	"time"
)

// A Certificate is a self-signed certificate and its key. It acts as its own CA, and is
// valid for a day.
type Certificate struct {
	CertPEM string
	KeyPEM  string
	TLS     tls.Certificate
}

// NewCertificate returns a certificate with the given common name. The certificate can be used by a
// client, by an agent at 127.0.0.1, or by a Consul server in the datacenter dc1 or dc2.
func NewCertificate(tb testing.TB, name string) Certificate {
	tb.Helper()
	return mustSelfSign(tb, &x509.Certificate{
		Subject:     pkix.Name{CommonName: name},
		DNSNames:    []string{"server.dc1.consul", "server.dc2.consul"},
		IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)},
	})
}

// NewHostCertificate returns a certificate that is valid only for the given host name, and
// not for any IP address.
func NewHostCertificate(tb testing.TB, host string) Certificate {
	tb.Helper()
	return mustSelfSign(tb, &x509.Certificate{
		Subject:  pkix.Name{CommonName: host},
		DNSNames: []string{host},
	})
}

// NewServerCertificate returns a certificate that the Consul servers of the given datacenters can use.
func NewServerCertificate(datacenters []string) (Certificate, error) {
	template := &x509.Certificate{Subject: pkix.Name{CommonName: "server"}}
	for _, datacenter := range datacenters {
		template.DNSNames = append(template.DNSNames, "server."+datacenter+".consul")
	}
	return selfSign(template)
}

func mustSelfSign(tb testing.TB, template *x509.Certificate) Certificate {
	tb.Helper()

	certificate, err := selfSign(template)
	if err != nil {
		tb.Fatal(err)
	}
	return certificate
}

// selfSign completes template, in which the caller has set the names, and signs it with a new key.
func selfSign(template *x509.Certificate) (Certificate, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return Certificate{}, err
	}
	keyDER, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		return Certificate{}, err
	}

	template.NotAfter = time.Now().Add(24 * time.Hour)
	template.IsCA = true
	template.BasicConstraintsValid = true
	certDER, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		return Certificate{}, err
	}

	return Certificate{
		CertPEM: string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: certDER})),
		KeyPEM:  string(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: keyDER})),
		TLS:     tls.Certificate{Certificate: [][]byte{certDER}, PrivateKey: key},
	}, nil
}

// Pool returns a pool that trusts the given certificates.
func Pool(certificates ...Certificate) *x509.CertPool {
	pool := x509.NewCertPool()
	for _, certificate := range certificates {
		pool.AppendCertsFromPEM([]byte(certificate.CertPEM))
	}
	return pool
}

// WriteFile creates or replaces a file atomically, as tools that renew credentials do.
func WriteFile(tb testing.TB, path, content string) {
	tb.Helper()

	if err := os.WriteFile(path+".new", []byte(content), 0o600); err != nil {
		tb.Error(err)
	}
	if err := os.Rename(path+".new", path); err != nil {
		tb.Error(err)
	}
}
