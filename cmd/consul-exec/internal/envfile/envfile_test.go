package envfile

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"strings"
	"testing"

	"github.com/consulexec/consulexec/cmd/consul-exec/internal/fixture"
)

func TestOrdinaryFormsAreRead(t *testing.T) {
	const key = "-----BEGIN KEY-----\nc2Vj\nc2VjcmV0cw==\n-----END KEY-----"

	values := map[string]string{ // of A, by the file
		"A=x":                     "x",
		"A=":                      "",
		`A=""`:                    "",
		"A= # note":               "",
		"A=old\nA=x":              "x",
		"  export A = x  ":        "x",
		"\ufeff# \xe9\r\nA=x\r\n": "x",
		"# note\rA=x\r":           "x",
		"A=voilà # it's #12":      "voilà",
		"A=x\t# costs $5 or $$":   "x",
		`A="x #y" # "z"`:          "x #y",
		"A=\u00a0'$x'\u00a0":      "$x",
		`A=say "x" # "y"`:         `say "x"`,
		"A=#x":                    "#x",
		"A=x#y":                   "x#y",
		"A=-Xmx1g -Dk=v":          "-Xmx1g -Dk=v",
		"A=host=db user=x":        "host=db user=x",
		"A=it's":                  "it's",
		"A=c2Vj+/==":              "c2Vj+/==",
		"A=^x$":                   "^x$",
		`A={"k":"v"}`:             `{"k":"v"}`,
		`A=C:\new\temp`:           `C:\new\temp`,
		`A='C:\new\\temp\'`:       `C:\new\\temp\`,
		`A="C:\\new\\temp"`:       `C:\new\temp`,
		`A="^\d+\."`:              `^\d+\.`,
		`A="say \"pa\$\$\""`:      `say "pa$$"`,
		"A=' $x$$${y} $(z) '":     " $x$$${y} $(z) ",
		"A=${B}/$B":               "1/1",
		"A='$B'\nA=\"$A $B\"":     "$B 1",

		"A='" + key + "'": key,
		`A="` + strings.ReplaceAll(key, "\n", "\r\n") + `"`: key,
		`A="` + strings.ReplaceAll(key, "\n", `\n`) + `"`:   key,
	}
	for text, value := range values {
		for _, end := range []string{"", "\n", "\n\nB='1'\n"} {
			got := map[string]string{"B": "1"}
			err := Parse(text+end, got)
			if want := map[string]string{"A": value, "B": "1"}; err != nil || !maps.Equal(got, want) {
				t.Errorf("Parse(%q) = %q, %v; want %q", text+end, got, err, want)
			}
		}
	}
}

func TestAmbiguousFormsAreRefusedWithTheirLine(t *testing.T) {
	t.Setenv("OUTSIDE", "secret")
	unsetenv(t, "B")

	causes := map[string]string{
		"secret":               "NAME=VALUE",
		"A: secret":            "NAME=VALUE",
		"my-secret=x":          "NAME=VALUE",
		"secret==":             "previous line",
		`A="secret"tail`:       "closing quote",
		`A="secret";`:          "closing quote",
		"A='secret\nB=1":       "closing quote",
		`A="{"k":"secret"}"`:   "closing quote",
		"A=secret\u00a0# note": "comment",
		"A= #secret":           "comment",
		"export A=secret B=1":  "second variable",
		"A=pa$secret":          "no earlier line",
		`A="${OUTSIDE}"`:       "no earlier line",
		"A=$A:/secret":         "no earlier line",
		"A=${B:=secret}":       "Compose lacks",
		"A=${B%secret}":        "Compose lacks",
		"A=${B:-secret":        "invalid",
		"A=${B:-pa$secret}":    "no earlier line",
		"A=${B:-secret}$B":     "no earlier line",
		"A=${OUTSIDE:-secret}": "OUTSIDE, which your environment sets",
		"A=${B:-${OUTSIDE+x}}": "OUTSIDE, which your environment sets",
		"A=${B:?secret}":       "requires a variable",
		"A=${1}secret":         "invalid",
		"A=a$$secret":          "literal",
		`A=\$secret`:           "literal",
		"A=$(secret)":          "command",
		"A=x`secret`":          "command",
		"A=secret \\\nB=1":     "backslash",
		"A=\"secret \\\nB\"":   "backslash",
		`A="D:\temp\secret"`:   "backslash",
		`A="D:\secret\new"`:    "backslash",
		`A="\\secret\new"`:     "backslash",
		`A={"k": "secret #1"}`: "between quotes",
		"A=-Dk='secret #1'":    "between quotes",
		"A=\u00a0'secret'tail": "closing quote",
		"export\tA=secret B=1": "second variable",
		"A=it's $secret":       "double quotes",
		"A\x00=\x00secret":     "UTF-8",
		"A=“secret”":           "typographic",
		"A=secret\xe9":         "UTF-8",
		"A='secret\x00'":       "NUL",
	}
	for text, cause := range causes {
		err := Parse("# note\r\nC='1\r\n2'\r\n\r\n"+text, make(map[string]string))
		fixture.CheckMatches(t, text, fmt.Sprint(err), "line 5: …"+cause+"…")
		fixture.CheckOmits(t, text, fmt.Sprint(err), "secret")
	}
}

func TestSyntaxOfAShellDoesNotBecomePartOfAValue(t *testing.T) {
	const laterExport, afterExport = `ends in "; export NAME"`, `follows "export"`

	causes := map[string]string{
		"A=/srv/secret; export A":         laterExport,
		"A=secret;export\tA # note":       laterExport,
		"A=secret ; export A B;":          laterExport,
		"A=; export A":                    laterExport,
		"export A=secret;":                afterExport,
		"export A=secret; # note":         afterExport,
		`export A=sec\!ret`:               afterExport,
		`export A=$B"/secret"`:            afterExport,
		"export A=se'cr'et":               afterExport,
		"export A=~/secret":               afterExport,
		"  export\tA = /bin:~/secret/bin": afterExport,
	}
	for text, cause := range causes {
		err := Parse("B=1\n"+text+"\n", make(map[string]string))
		fixture.CheckMatches(t, text, fmt.Sprint(err), "line 2: …"+cause+"…single quotes…")
		fixture.CheckOmits(t, text, fmt.Sprint(err), "secret")
	}

	values := map[string]string{ // of A, by the file
		"A=Server=db;Port=1;":          "Server=db;Port=1;",
		"A=~/bin":                      "~/bin",
		`A=pa\!ss`:                     `pa\!ss`,
		"A=a; exported b":              "a; exported b",
		"A=please export A":            "please export A",
		"A='x; export A'":              "x; export A",
		`A="x; export A"`:              "x; export A",
		"A=x # ; export A":             "x",
		"export A=https://a/b?c=1&d=2": "https://a/b?c=1&d=2",
		"export A=1.0~rc1":             "1.0~rc1",
		"export A=$B/bin # it's ~; ok": "1/bin",
		`export A="$B/bin;~'"`:         "1/bin;~'",
		`export A='~/pa\!ss;'`:         `~/pa\!ss;`,
	}
	for text, want := range values {
		got := map[string]string{"B": "1"}
		if err := Parse(text, got); err != nil || got["A"] != want {
			t.Errorf("%s gives %q, %v; want %q", text, got["A"], err, want)
		}
	}
}

func unsetenv(t *testing.T, name string) {
	t.Setenv(name, "") // restores the variable after the test
	os.Unsetenv(name)
}

func TestDefaultsAreThoseOfCompose(t *testing.T) {
	t.Setenv("SET", "outside") // the earlier line wins
	unsetenv(t, "UNSET")

	values := map[string]string{
		"${UNSET:-/srv}":               "/srv",
		"${UNSET-/srv}/x # note":       "/srv/x",
		"${UNSET:-}":                   "",
		"${SET:-/srv}":                 "1",
		"${EMPTY:-a}/${EMPTY-b}":       "a/",
		"${UNSET:-${UNSET:-$SET}}":     "1",
		"${SET:-$UNSET}":               "1",
		"${UNSET:+$UNSET:}/bin":        "/bin",
		"${SET:+$SET:}/bin":            "1:/bin",
		"${SET:?is needed}":            "1",
		`"${UNSET:-a b}-${SET}"`:       "a b-1",
		`"\${UNSET:-a} \\${UNSET:-a}"`: `${UNSET:-a} \a`,
		"'${UNSET:-a}'":                "${UNSET:-a}",

		// Compose and a shell agree on these quotes, or they are outside the default.
		`"${UNSET:-}"`:             "",
		`"${UNSET:-it's \"a\"}"`:   `it's "a"`,
		`${SET:?"is needed"}`:      "1",
		`${UNSET:-a} # or "b"`:     "a",
		`${UNSET:-${SET}} -Dk="v"`: `1 -Dk="v"`,
		`'${UNSET:-"a"}'`:          `${UNSET:-"a"}`,
	}
	for text, want := range values {
		got := make(map[string]string)
		if err := Parse("SET=1\nEMPTY=\nA="+text, got); err != nil || got["A"] != want {
			t.Errorf("A=%s gives %q, %v; want %q", text, got["A"], err, want)
		}
	}
}

func TestQuotedDefaultIsRefusedWithTheFormToWrite(t *testing.T) {
	unsetenv(t, "B")

	for _, value := range []string{
		`${B:-"/srv/my secret"}`, `${B:-""}`, `${B-'secret'}`, `${SET:-"secret"}`, `${SET:+"secret"}`,
		`/srv/${B:-my" "secret}/x`, `${B:-${B:-"secret"}}`, `${B:-${SET}"secret"}`, `${B:-"secret #1"}`,
		`${B:-\"secret\"}`, `"${B:-"my secret"}"`, `"/srv/${B:-""}" # secret`,
	} {
		got := fmt.Sprint(Parse("SET=1\nexport A="+value, make(map[string]string)))
		fixture.CheckMatches(t, value, got, `line 2: …quote inside a default…A="${A:-my app}"…`)
		fixture.CheckOmits(t, value, got, "secret")
	}
}

func TestEscapedDollarStaysLiteralBesideAnother(t *testing.T) {
	values := map[string]string{
		`"$\$B"`: "$$B", `"$\${B}"`: "$${B}", `"$\$$\$B"`: "$$$$B", `"\$$B"`: "$1", `"\\$\$B"`: `\$$B`,
	}
	for text, want := range values {
		got := map[string]string{"B": "1"}
		if err := Parse("A="+text, got); err != nil || got["A"] != want {
			t.Errorf("A=%s gives %q, %v; want %q", text, got["A"], err, want)
		}
	}
}

// The errors and the changelog promise that these two ways of quoting keep a value as it is.
func TestEveryValueCanBeQuoted(t *testing.T) {
	pieces := strings.Split("$|$|{|}|(|)|`|'|\"|\\|\\|#| |\t|\n|=|B|n|t|0|C:|é", "|")
	escaper := strings.NewReplacer("$", `\$`, "`", "\\`", `"`, `\"`, `\`, `\\`)

	random := rand.New(rand.NewPCG(1, 2))
	for range 10_000 {
		var value string
		for range random.IntN(8) {
			value += pieces[random.IntN(len(pieces))]
		}

		texts := []string{`A="` + escaper.Replace(value) + `"`}
		if !strings.Contains(value, "'") {
			texts = append(texts, "A='"+value+"'")
		}
		for _, text := range texts {
			got := map[string]string{"B": "1"}
			if err := Parse(text, got); err != nil || got["A"] != value {
				t.Fatalf("Parse(%q) = %q, %v; want %q", text, got["A"], err, value)
			}
		}
	}
}

func TestFileMayHaveOnlyCommentsButNotBeEmpty(t *testing.T) {
	for _, text := range []string{"", "\n", "\ufeff \t\r\n"} {
		fixture.CheckMatches(t, text, fmt.Sprint(Parse(text, nil)), "is empty…")
	}
	if err := Parse(strings.Repeat("#\n", 1e6), nil); err != nil {
		t.Errorf("only comments: %v, want no error", err)
	}
}

func TestVariablesAreLimited(t *testing.T) {
	causes := map[string]string{
		"A=x\n" + strings.Repeat("A=$A$A\n", 100): "4 MiB",
		"A=" + strings.Repeat("x", 129<<10):       "128 KiB",
		"A=" + strings.Repeat("${A:-x}", 101):     "too many defaults",
		strings.Repeat("A=''\n", 10_001):          "10000",
	}
	for text, cause := range causes {
		fixture.CheckContains(t, "the error", fmt.Sprint(Parse(text, make(map[string]string))), cause)
	}
}
