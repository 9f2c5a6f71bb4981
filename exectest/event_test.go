package exectest

import (
	"strings"
	"testing"
)

func TestEventFilter(t *testing.T) {
	web := &node{name: "web-1", consulServer: true, services: []service{
		{id: "api-1", name: "api", tags: []string{"blue", "v1"}},
		{id: "db-1", name: "postgres"},
	}}
	for _, test := range []struct {
		node, service, tag string
		want               bool
	}{
		{"", "", "", true},
		{"eb", "", "", true},
		{"^eb", "", "", false},
		{"^(web-1|web-2)$", "", "", true},
		{"", "api", "", true},
		{"", "^api-1$", "", true},
		{"", "postgres", "", false}, // a name; the filter matches IDs
		{"", "consul", "", false},   // only in the catalog
		{"", "api", "bl", true},
		{"", "api", "green", false},
		{"", "db", "blue", false}, // a tag of another service
		{"", "-1", "v1", true},
		{"db", "api", "blue", false},
	} {
		matches, err := (&event{NodeFilter: test.node, ServiceFilter: test.service, TagFilter: test.tag}).filter()
		if err != nil || matches(web) != test.want {
			t.Errorf("node %q service %q tag %q: %v, want %v", test.node, test.service, test.tag, !test.want, test.want)
		}
	}
}

func conformEvents(c consul) {
	x := func(n int) string { return strings.Repeat("x", n) }
	c.says("PUT event/fire/", "400 …Missing name")
	c.says("PUT event/fire/a#Name "+x(300), "a")
	c.says("PUT event/fire/a#Name "+x(301), "413 Event payload too large…", "a")
	c.says("PUT event/fire/a?tag=x", "500 Cannot provide tag filter without service filter")
	c.says("PUT event/fire/a?node=(", "500 Invalid node filter…")
	c.says("PUT event/fire/a?service=(", "500 Invalid service filter…")
	c.says("PUT event/fire/a?service=x&tag=(", "500 Invalid tag filter…")

	// The last filter of each is as long as gossip allows.
	for event, payload := range map[string]int{
		"foo?node=" + x(409):                          0,
		"foo?node=" + x(373):                          32,
		"foo?node=" + x(151):                          255,
		"foo?node=" + x(149):                          256,
		"_rexec?node=" + x(331):                       68,
		"_rexec?node=" + x(40) + "&service=" + x(286): 68,
		"_rexec?service=" + x(10) + "&tag=" + x(317):  68,
	} {
		c.says("PUT event/fire/"+event+" "+x(payload), `{"ID":…`)
		c.says("PUT event/fire/"+event+"x "+x(payload), "500 …encoded user event exceeds configured limit of 512 bytes…")
	}
}
