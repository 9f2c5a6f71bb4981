package runner

import (
	"cmp"
	"strings"
	"testing"
)

func withCRLF(text string) string { return strings.ReplaceAll(text, "\n", "\r\n") }

// checkCleaned checks that the command of spec becomes want, and is then accepted.
func checkCleaned(t *testing.T, spec Spec, want string) {
	t.Helper()

	given := spec.Command
	spec.Command = spec.CleanCommand()
	if spec.Command != want {
		t.Errorf("%q became\n%q, want\n%q", given, spec.Command, want)
	}
	if err := spec.CheckText(); err != nil {
		t.Errorf("%q is refused: %v", given, err)
	}
}

func TestTextFromWindowsBecomesTheCleanText(t *testing.T) {
	specs := []Spec{
		{Command: "#!/bin/sh\na=1\necho $a\n"},
		{Command: "#!/usr/bin/env python3\nprint(1)\n"},
		{Command: "#!/bin/sh\ncat <<END\na\nEND\n\n"},
		{Command: "#!/bin/sh\n# gr\xfc\xdfe\ncut -d'\x01' -f2\necho a\n"},
		{Command: "#!/bin/sh\nif a; then\nexit 1\nfi\ncut -d'\x01' -f2\necho a\n"},
		{Command: "#!/bin/sh\nif a; then\nexit 1\nelse\ncut -d'\x01' -f2\nfi\n"},
		{Command: "#!/bin/sh\ncd /srv ||\n  exit 1\ncut -d'\x01' -f2\necho a\n\n"},
		{Command: "#!/bin/sh\nftp <<END\nexit\nEND\ncat <<END\n\xdcber\nEND\n"},
		{Command: "#!/bin/bash\nexec &>log\nexec {fd}>lock\ncut -d'\x01' -f2\n"},
		{Command: "#!/bin/sh\necho a\nexit\n# gr\xfc\xdfe\nYQo=\n"},
		{Command: "echo 'a\nb'\n", AsScript: true},
		{Command: "a=1\necho $a\n", AsScript: true, Shell: "/bin/sh"},
		{Command: "print(1)\n", AsScript: true, Shell: "python3"},
		{Command: "# don't\necho 'a\nb'\n"},
		{Command: "a=1\necho $a\n", Shell: "bash"},
	}
	for _, spec := range specs {
		clean := spec.Command
		for _, saved := range []string{clean, withCRLF(clean), "\ufeff" + clean, "\ufeff" + withCRLF(clean)} {
			spec.Command = saved
			checkCleaned(t, spec, clean)
		}
	}

	checkCleaned(t, Spec{Command: "#!/bin/sh\r\necho a"}, "#!/bin/sh\necho a")
	checkCleaned(t, Spec{Command: "#!/bin/sh\r\necho a\r"}, "#!/bin/sh\necho a")
}

func TestBinaryTailStaysAsItIs(t *testing.T) {
	heads := []string{
		"#!/bin/sh\ntail -n +4 \"$0\"\nexit 0\n",
		"#!/bin/sh\ntail -n +3 \"$0\"; exit $?\n",
		"#!/bin/sh\nsed '1,/^__DATA_BELOW__$/d' \"$0\"\nexit\n\n__DATA_BELOW__\n",
		"#!/bin/sh\n# gr\xfc\xdfe\nif a; then\n  exit 1\nfi\nexec java -jar \"$0\" \"$@\"\n",
		"#!/bin/sh\ncd /srv ||\n  exit 1\ncut -d'\x01' -f2\ntail -n +7 \"$0\"\nexit\n",
		"#!/usr/bin/perl\nprint <DATA>;\n__DATA__\n",
	}
	tails := []string{
		"\x1f\x8b\x08\x08\r\n\x01\x02\x00\n\r",
		"\x89PNG\r\n\x1a\n\x00",
		"\x00\r\n",
		"some\r\ntext\nfirst\r\n\x00",
		"\xff\xfe\r\n\x80\n",
	}
	for _, head := range heads {
		for _, tail := range tails {
			checkCleaned(t, Spec{Command: head + tail}, head+tail)
			checkCleaned(t, Spec{Command: withCRLF(head) + tail}, head+tail)
		}
	}

	const zipApp, zip = "#!/usr/bin/env python3\n", "PK\x03\x04\r\n\x00\n"
	checkCleaned(t, Spec{Command: withCRLF(zipApp) + zip}, zipApp+zip)
}

func TestIntendedCarriageReturnsStay(t *testing.T) {
	specs := []Spec{
		{Command: "#!/bin/sh\ntr -d '\r'\n"},
		{Command: "#!/usr/bin/python3\na = 1\r\nb = 2\n"},
		{Command: "a = 1\r\nb = 2\n", AsScript: true, Shell: "python3"},
		{Command: "a = 1\r\nb = 2\r\n", Shell: "pwsh"},
		{Command: "printf 'GET /\r\n\r\n' | nc localhost 80", Shell: "sh"},
		{Command: "cat <<END\n\ufeffa\r\nEND\n"},
	}
	for _, spec := range specs {
		checkCleaned(t, spec, spec.Command)
	}
}

func TestAmbiguousTextIsRefusedWithItsLine(t *testing.T) {
	const inLine2 = `line 2 ends in \r\n, as on Windows, but line 1 in \n`

	tests := []struct {
		spec Spec
		want string // a part of the error; the default is inLine2
	}{
		{spec: Spec{Command: "#!/bin/sh\necho new >app.conf\r\n"}},
		{spec: Spec{Command: "#!/bin/sh\necho new >app.conf\r"}},
		{spec: Spec{Command: "\ufeff#!/usr/bin/env -S bash -e\na\r\nb\n"}},
		{spec: Spec{Command: "#!/bin/busybox sh\na\r\nexit\n\x00\r\n"}},
		{spec: Spec{Command: "cat <<END\na\r\nEND\n", AsScript: true}},
		{
			spec: Spec{Command: "#!/bin/sh\ncd /srv ||\nexit\ncut -d'\x01' -f2 >out\r\nb\n"},
			want: `line 4 ends in \r\n`,
		},
		{spec: Spec{Command: "a\nb\r\nc\n", AsScript: true, Shell: "/bin/zsh"}},
		{spec: Spec{Command: "a\nb\r\nc\n"}},
		{spec: Spec{Command: "a\nb\r\nc\n", Shell: "/bin/sh"}},
		{
			spec: Spec{Command: "#!/bin/sh\r\na\r\nb\n"},
			want: `line 1 ends in \r\n, as on Windows, but line 3`,
		},
		{spec: Spec{Command: "#!/usr/bin/python3\r\na\n"}, want: `line 1 ends in \r\n`},
		{spec: Spec{Command: "#!/bin/sh\r\r\na\r\r\n"}, want: `line 1 ends in a stray \r`},
		{spec: Spec{Command: "rm -r /srv/\r"}, want: `line 1 ends in a stray \r`},
		{spec: Spec{Command: "#!/bin/sh\ra\r"}, want: `line 1 contains \r`},
		{spec: Spec{Command: "# note\ra\r", AsScript: true}, want: `line 1 contains \r`},
		{spec: Spec{Command: "#!/bin/sh\na\n\ufeffb\n"}, want: "line 3 begins with a byte-order mark"},
	}
	for _, test := range tests {
		spec := test.spec
		spec.Command = spec.CleanCommand()

		want := cmp.Or(test.want, inLine2)
		if err := spec.CheckText(); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: got the error %v, want %q", test.spec.Command, err, want)
		}
	}
}
