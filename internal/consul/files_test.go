package consul

import (
	"os"
	"testing"

	"github.com/hashicorp/consul/api"
)

func TestTokenFileMayComeFromWindows(t *testing.T) {
	startEchoServer(t)
	setTokenFile(t, "\ufeffsecret\r\n")

	checkToken(t, mustConnect(t), "secret")
}

func TestTokenFileInUTF16IsRefusedWithTheCause(t *testing.T) {
	_, err := NewAPIClient(&api.Config{TokenFile: setTokenFile(t, "\xff\xfea\x00")})

	checkErrorHas(t, err, "is in UTF-16")
}

func TestTLSFilesMayHaveAByteOrderMark(t *testing.T) {
	agent := startTLSAgent(t)
	for _, path := range []string{tlsFiles.CAFile, tlsFiles.CertFile, tlsFiles.KeyFile} {
		content, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		writeFile(t, path, "\ufeff"+string(content))
	}

	checkCertificate(t, mustNewAPIClient(t, &api.Config{Address: agent.url, TLSConfig: tlsFiles}), "old")
}
