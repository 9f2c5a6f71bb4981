package secret

import (
	"encoding/base64"
	"strings"
	"testing"
)

const (
	uuid    = "6b1a5bd0-6f1c-4e0e-9b53-0d2f6c1e7a44"
	keyBody = "MC4CAQAwBQYDK2VwBCIEIHRoaXMg/XMgbm90IGEgcmVhbCBr+XksIGp1c3QgdGVz"
	key     = "-----BEGIN PRIVATE KEY-----\n" + keyBody + "\n-----END PRIVATE KEY-----\n"
)

func checkValues(t *testing.T, wantContent, wantLikely bool, values ...string) {
	t.Helper()

	for _, value := range values {
		if got := IsContent(value); got != wantContent {
			t.Errorf("IsContent(%q) = %v, want %v", value, got, wantContent)
		}
		if got := IsLikely(value); got != wantLikely {
			t.Errorf("IsLikely(%q) = %v, want %v", value, got, wantLikely)
		}
	}
}

func TestContentOfAFileIsRecognizedInEverySpelling(t *testing.T) {
	checkValues(t, true, true,
		key, `"`+key+`"`, "/etc/consul/"+key, "-----BEGIN", "a=b\r\n\r\nc=d",
		strings.ReplaceAll(key, "\n", " "),
		strings.ReplaceAll(key, "\n", `\n`),
		base64.StdEncoding.EncodeToString([]byte(key)),
	)
}

func TestTokensAreLikelySecrets(t *testing.T) {
	checkValues(t, false, true,
		uuid, uuid+"\r\n", " "+uuid, `"`+uuid+`"`, strings.ToUpper(uuid), "Bearer "+uuid,
		strings.ReplaceAll(uuid, "-", ""), keyBody, keyBody+" "+keyBody, "/8x0pUq+Yc1/ZkW3nT5vLg==",
		"hvs.CAESIJ1x7Qk0mZp3YwT9uVb2", "PASSWORD=a/b.c", "export A=b",
	)
}

func TestOrdinaryPathsAreNoSecrets(t *testing.T) {
	checkValues(t, false, false,
		"", "-", "token", "client-key.pem", "dc1-cli-consul-0-key.pem", "consul-token-production-2",
		"/etc/consul.d/token\r", "/run/secrets/"+uuid, "./"+uuid, uuid+".token", `C:\consul\`+uuid,
		"/var/lib/kubelet/pods/"+uuid+"/token", "consulClientCertificateKey", "env=prod/token",
		"deploy/environments/production2/secrets/consul/token", "/tmp/Test123/001/"+strings.Repeat("a/", 40),
	)
}
