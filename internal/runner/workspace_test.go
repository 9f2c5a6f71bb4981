package runner

import "testing"

func TestJobSaysWhetherTheInterpreterSearchesParents(t *testing.T) {
	tests := map[bool][]Spec{
		true: {
			{Command: "#!/usr/bin/node"},
			{Command: "#! /usr/bin/env nodejs\n"},
			{Command: "#!/opt/bin/node-22 --no-warnings\n"},
			{Command: "#!/usr/bin/env -S NODE_ENV=test node --trace-warnings\n"},
			{Command: "#!/usr/bin/env -Sdeno run -A\n"},
			{Command: "#!/usr/bin/env -S uv run --script\n"},
			{Command: "#!/usr/bin/env -S npx tsx\n"},
			{Command: "#!/usr/bin/sudo bun\n"},
			{Command: "#!/bin/sh\n':' //; exec /usr/bin/env node \"$0\" \"$@\"\n"},
			{Command: "require('x')", Shell: "/usr/local/bin/node", AsScript: true},
		},
		false: {
			{Command: "#!/bin/sh\necho \"on this node $0\"\nexec node /srv/app.js\n"},
			{Command: "#!/opt/node/bin/python3\n"},
			{Command: "#!/usr/bin/env bundle\n"},
			{Command: "#!/usr/bin/env -S NODE=node sh\n"},
			{Command: "node /srv/app.js", AsScript: true},
			{Command: `exec node "$0"`, Killable: true},
		},
	}
	for want, specs := range tests {
		for _, spec := range specs {
			params, _ := decodeParameters(spec.Job("id", "1"))
			if got := params[paramSearchesParents] != ""; got != want {
				t.Errorf("%q with the shell %q searches parents: %v, want %v",
					spec.Command, spec.Shell, got, want)
			}
		}
	}
}
