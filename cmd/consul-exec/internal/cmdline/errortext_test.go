package cmdline

import (
	"errors"
	"testing"
)

func TestErrorTextNamesFlagsInPlaceOfOptions(t *testing.T) {
	translations := map[string]string{
		`WithMaxNodes(3): the nodes are not known`:   `-max-nodes=3: the nodes are not known`,
		`WithNodeRegexp("(") and WithNodes(2 names)`: `-node="(" and -nodes=2 names`,
		`is nologin: see WithShell`:                  `is nologin: see -shell`,
		`WithoutDiscovery: only the nodes`:           `-without-discovery: only the nodes`,
		`is usually off: see WithoutServers)`:        `is usually off: see -without-servers)`,
		`2 are down (WithoutDown leaves them out)`:   `2 are down (-without-down leaves them out)`,
		`WithService: see WithServiceIDRegexp`:       `-service-name: see -service`,
		`WithoutNodes("x"): no node is known`:        `-exclude="x": no node is known`,
		`repeat the call with WithMaxFailures(2)`:    `repeat the call with -max-failures=2`,
		`NotWithNodeRegexp("a") stays`:               `NotWithNodeRegexp("a") stays`,

		`(WithFilter("\"WithID(x)\" or WithGate"), x)`: `(-filter="\"WithID(x)\" or WithGate", x)`,
	}
	for text, want := range translations {
		if got := ErrorText(errors.New(text)); got != want {
			t.Errorf("ErrorText(%q) = %q, want %q", text, got, want)
		}
	}

	if got := ErrorText(nil); got != "" {
		t.Errorf(`ErrorText(nil) = %q, want ""`, got)
	}
}

func TestQuotedTextIsNotTakenForAnOption(t *testing.T) {
	got := ErrorText(errors.New(`no call has used "deploy-WithCanary": see WithPrefix("a")`))
	if want := `no call has used "deploy-WithCanary": see -prefix="a"`; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}
