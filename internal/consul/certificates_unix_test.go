//go:build unix

package consul

import (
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
