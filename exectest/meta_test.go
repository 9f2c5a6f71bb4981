package exectest

import "testing"

func TestSetMetaReplacesAllButConsulsOwnMetadata(t *testing.T) {
	srv := startServer(t, Node("a", WithService("web"), WithMeta(map[string]string{"rack": "a", "row": "1"})))
	c := newAPITester(t, srv.URL)
	const readIndex = "GET catalog/services?node-meta=rack:b#X-Consul-Index"
	before := c.send(readIndex)

	meta := map[string]string{"rack": "b"}
	srv.SetMeta("a", meta)
	clear(meta) // the node has a copy

	c.expect("GET catalog/services?node-meta=rack:b&node-meta=consul-version:"+version, `{…"web":[]}`)
	c.expect("GET catalog/services?node-meta=row:1", "{}")
	if after := c.send(readIndex); after == before {
		t.Errorf("the catalog's index is still %s, want a new one", after)
	}
}
