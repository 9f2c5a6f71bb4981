package consul

import (
	"os"
	"testing"

	"github.com/hashicorp/consul/api"
)

func TestTokenFileMayComeFromWindows(t *testing.T) {
	startEchoServer(t)
	path := setTokenFile(t, "\xff\xfea\x00\r\x00\n\x00")
	connection := mustConnect(t)
	checkToken(t, connection, "a")

	writeFile(t, path, "\xfe\xff\x00b\x00\n")
	checkToken(t, connection, "b")

	writeFile(t, path, "\ufeffc\r\n")
	checkToken(t, connection, "c")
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
