//go:build unix

package consul

import (
	"os"
	"testing"

	"github.com/hashicorp/consul/api"
)

func TestEndlessFileIsRefused(t *testing.T) {
	const endless = "/dev/zero"
	dir := t.TempDir()
	if err := os.Symlink(endless, dir+"/ca.pem"); err != nil {
		t.Fatal(err)
	}

	configs := map[string]api.Config{
		"token":        {TokenFile: endless},
		"CA":           {TLSConfig: api.TLSConfig{CAFile: endless}},
		"CA directory": {TLSConfig: api.TLSConfig{CAPath: dir}},
		"certificate":  {TLSConfig: api.TLSConfig{CertFile: endless, KeyFile: os.DevNull}},
		"key":          {TLSConfig: api.TLSConfig{CertFile: os.DevNull, KeyFile: endless}},
	}
	for name, config := range configs {
		t.Run(name, func(t *testing.T) {
			_, err := NewAPIClient(&config)
			checkErrorHas(t, err, "is too large: want at most ")
		})
	}
}
