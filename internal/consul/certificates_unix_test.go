//go:build unix

package consul

import (
	"crypto/tls"
	"os/exec"
	"testing"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec/internal/testsupport/credentials"
)

// A second read would block, because the pipe gets no second writer.
func TestTLSFilesAreReadOnceIfOneIsAPipe(t *testing.T) {
	agent := startTLSAgent(t)
	files := tlsFiles
	files.CAFile = "pipe"
	if err := exec.Command("mkfifo", files.CAFile).Run(); err != nil {
		t.Fatal(err)
	}
	go writeFile(t, files.CAFile, agent.renew(t, "agent"))
	client := mustNewAPIClient(t, &api.Config{Address: agent.url, TLSConfig: files})

	renewed := credentials.NewCertificate(t, "renewed")
	credentials.WriteFile(t, files.CertFile, renewed.CertPEM)
	credentials.WriteFile(t, files.KeyFile, renewed.KeyPEM)

	checkCertificate(t, client, "old")
}

func TestCertificateIsRenewedOverASocket(t *testing.T) {
	agent := startTLSAgent(t)
	listener := tls.NewListener(listenOnSocket(t, "socket"), agent.config.Load())
	go agent.server.Serve(listener)
	files := tlsFiles
	files.Address = "127.0.0.1" // the name in the agent's certificate
	client := mustNewAPIClient(t, &api.Config{Address: "unix://socket", Scheme: "https", TLSConfig: files})

	renewed := credentials.NewCertificate(t, "renewed")
	credentials.WriteFile(t, "cert.pem", renewed.CertPEM)
	credentials.WriteFile(t, "key.pem", renewed.KeyPEM)

	checkCertificate(t, client, "renewed")
}
