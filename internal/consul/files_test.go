package consul

import (
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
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

const (
	misplacedToken = "6b1a5bd0-6f1c-4e0e-9b53-0d2f6c1e7a44"
	misplacedKey   = "-----BEGIN PRIVATE KEY-----\nc2VjcmV0\n-----END PRIVATE KEY-----\n"
)

// pathFields returns the fields of config that hold paths, by their names and those of their variables.
func pathFields(config *api.Config) map[[2]string]*string {
	return map[[2]string]*string{
		{"TokenFile", "CONSUL_HTTP_TOKEN_FILE"}:      &config.TokenFile,
		{"TLSConfig.CAFile", "CONSUL_CACERT"}:        &config.TLSConfig.CAFile,
		{"TLSConfig.CAPath", "CONSUL_CAPATH"}:        &config.TLSConfig.CAPath,
		{"TLSConfig.CertFile", "CONSUL_CLIENT_CERT"}: &config.TLSConfig.CertFile,
		{"TLSConfig.KeyFile", "CONSUL_CLIENT_KEY"}:   &config.TLSConfig.KeyFile,
	}
}

func TestSecretInPlaceOfAPathIsNotQuoted(t *testing.T) {
	for names := range pathFields(new(api.Config)) {
		field, variable := names[0], names[1]
		for value, part := range map[string]string{misplacedToken: "6b1a5bd0", misplacedKey: "c2VjcmV0"} {
			t.Run(variable, func(t *testing.T) {
				config := new(api.Config)
				*pathFields(config)[names] = value
				_, err := NewAPIClient(config)
				checkErrorHas(t, err, "api.Config."+field+" wants a path")
				checkErrorLacks(t, err, part)

				t.Setenv(variable, value)
				_, err = Connect(nil)
				checkErrorHas(t, err, variable+" wants a path")
				checkErrorLacks(t, err, part)
			})
		}
	}
}

func TestMissingCertificateDoesNotRevealAMisplacedKey(t *testing.T) {
	_, err := NewAPIClient(&api.Config{TLSConfig: api.TLSConfig{CertFile: "none", KeyFile: misplacedKey}})

	checkErrorLacks(t, err, "c2VjcmV0")
}

func TestOrdinaryMissingPathIsQuoted(t *testing.T) {
	path := filepath.Join(t.TempDir(), misplacedToken)

	_, err := NewAPIClient(&api.Config{TokenFile: path})
	checkErrorHas(t, err, path)
	checkErrorIs(t, err, fs.ErrNotExist)

	_, err = NewAPIClient(&api.Config{TLSConfig: api.TLSConfig{CertFile: "cert.pem", KeyFile: path}})
	checkErrorHas(t, err, strconv.Quote(path))
}

func TestFileMayBeNamedLikeAToken(t *testing.T) {
	startEchoServer(t)
	t.Chdir(t.TempDir())
	writeFile(t, misplacedToken, "a")
	t.Setenv(api.HTTPTokenFileEnvName, misplacedToken)

	checkToken(t, mustConnect(t), "a")
}
