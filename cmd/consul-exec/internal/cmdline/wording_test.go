package cmdline

import (
	"testing"

	"github.com/consulexec/consulexec"
)

func TestErrorsOfTheLibraryNameFlags(t *testing.T) {
	tests := map[string]consulexec.Option{
		`-max-nodes=0: is not positive`: consulexec.WithMaxNodes(0),
		`-exclude="": is empty`:         consulexec.WithoutNodes(""),
		`-tag="a": needs -service`:      consulexec.WithTagRegexp("a"),
		`-without-replay: needs -id`:    consulexec.WithoutReplay(),
		`-nodes: has no name`:           consulexec.WithNodes(),

		// A value is never taken for an option.
		`-prefix="/WithID(x)": begins with a slash`: consulexec.WithPrefix("/WithID(x)"),
	}
	for want, option := range tests {
		_, err := consulexec.New("true", option)
		if err == nil || err.Error() != "consulexec: "+want {
			t.Errorf("got the error %v, want %s", err, want)
		}
	}
}

func TestCommandIsNoFlag(t *testing.T) {
	_, err := consulexec.New("")
	if want := "consulexec: command: is empty"; err == nil || err.Error() != want {
		t.Errorf("got the error %v, want %s", err, want)
	}
}
