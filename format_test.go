package consulexec_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"reflect"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/exectest"
)

// secretText is a part of every token, input, variable and argument in this file.
const secretText = "hunter2"

// secretOptions returns the options that carry secrets, other than tokens.
func secretOptions() []consulexec.Option {
	return []consulexec.Option{
		consulexec.WithStdin([]byte("input-" + secretText)),
		consulexec.WithEnv(map[string]string{"PASSWORD": "value-" + secretText}),
		consulexec.WithArgs("argument-" + secretText),
	}
}

// checkPrintsNoSecret prints value with every verb and with slog, alone and inside other values.
func checkPrintsNoSecret[T any](t *testing.T, value T) {
	t.Helper()

	// The package fmt calls no method of an unexported field.
	type unexported struct{ field T }
	holders := []any{
		value, []T{value}, map[string]T{"key": value}, struct{ Field T }{value},
		unexported{value}, &unexported{value},
	}

	// These are the secret as text, in hexadecimal, and as the elements of a []byte.
	bytes := []byte(secretText)
	forms := []string{
		secretText,
		fmt.Sprintf("%x", bytes),
		strings.Trim(fmt.Sprintf("%d", bytes), "[]"),
		strings.Trim(fmt.Sprintf("%#v", bytes)[len("[]byte"):], "{}"),
	}

	for _, holder := range holders {
		for how, text := range printInEveryWay(holder) {
			for _, form := range forms {
				if strings.Contains(text, form) {
					t.Fatalf("%s of a %T prints a secret: %s", how, holder, text)
				}
			}
		}
	}
}

// printInEveryWay returns the texts of value, by the verb or the log handler that printed them.
func printInEveryWay(value any) map[string]string {
	texts := make(map[string]string)
	for _, flag := range []string{"", "+", "#", "-", " ", "0", "9.99"} {
		for verb := 'A'; verb <= 'z'; verb++ {
			format := "%" + flag + string(verb)
			texts[format] = fmt.Errorf(format, value).Error() // unlike Sprintf, Errorf knows %w
		}
	}

	var text, json strings.Builder
	slog.New(slog.NewTextHandler(&text, nil)).Info("", "value", value)
	slog.New(slog.NewJSONHandler(&json, nil)).Info("", "value", value)
	texts["slog's text"] = text.String()
	texts["slog's JSON"] = json.String()
	return texts
}

// checkErrorPrintsNoSecret checks err and every error that it wraps.
func checkErrorPrintsNoSecret(t *testing.T, err error) {
	t.Helper()
	if err == nil {
		return
	}

	checkPrintsNoSecret(t, err)
	checkErrorPrintsNoSecret(t, errors.Unwrap(err))
	if joined, ok := err.(interface{ Unwrap() []error }); ok {
		for _, wrapped := range joined.Unwrap() {
			checkErrorPrintsNoSecret(t, wrapped)
		}
	}
}

func TestExecPrintsNoSecret(t *testing.T) {
	const token = "token-" + secretText
	tokenOptions := map[string]func(*testing.T, *exectest.Server) []consulexec.Option{
		"WithToken": func(_ *testing.T, srv *exectest.Server) []consulexec.Option {
			return []consulexec.Option{consulexec.WithClient(srv.Client()), consulexec.WithToken(token)}
		},
		"WithClient": func(t *testing.T, srv *exectest.Server) []consulexec.Option {
			config := srv.Config()
			config.Token = token
			client, err := consulexec.NewClient(config)
			if err != nil {
				t.Fatal(err)
			}
			return []consulexec.Option{consulexec.WithClient(client)}
		},
		"environment": func(t *testing.T, srv *exectest.Server) []consulexec.Option {
			t.Setenv("CONSUL_HTTP_ADDR", srv.URL)
			t.Setenv("CONSUL_HTTP_TOKEN", token)
			return nil
		},
	}

	for name, tokenOption := range tokenOptions {
		t.Run(name, func(t *testing.T) {
			running, mayExit := make(chan struct{}), make(chan struct{})
			srv := exectest.NewServer(exectest.Node("web-1", exectest.Run(
				func(ctx context.Context, _ *exectest.Job) int {
					close(running)
					select {
					case <-mayExit:
					case <-ctx.Done():
					}
					return 1
				})))
			defer srv.Close()

			e, err := consulexec.New(`login "$1"`, append(secretOptions(), tokenOption(t, srv)...)...)
			if err != nil {
				t.Fatal(err)
			}
			check := func() {
				checkPrintsNoSecret(t, e)
				checkPrintsNoSecret(t, reflect.ValueOf(e).Elem().Interface()) // go vet rejects *e
			}
			check()

			if err := e.Start(t.Context()); err != nil {
				t.Fatal(err)
			}
			<-running
			check()

			close(mayExit)
			_, err = e.Wait()
			checkErrorText(t, err, "consulexec: 1 of 1 nodes failed: web-1: exit status 1")
			check()
		})
	}
}

func TestWhatACallReturnsPrintsNoSecret(t *testing.T) {
	srv := exectest.NewServer(exectest.Node("web-1", answers("failed\n", 1)))
	defer srv.Close()

	options := append(secretOptions(),
		consulexec.WithClient(srv.Client()),
		consulexec.WithToken("token-"+secretText),
		consulexec.WithID("login-1", time.Hour),
	)
	checkPrintsNoSecret(t, options)

	const command = `login "$1"`
	e, err := consulexec.New(command, append(options, consulexec.WithBatches("1"))...)
	if err != nil {
		t.Fatal(err)
	}
	plan, err := e.Plan(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	checkPrintsNoSecret(t, plan)

	for _, event := range slices.Collect(e.Events(t.Context())) {
		checkPrintsNoSecret(t, event)
	}
	result, err := e.Wait()
	checkPrintsNoSecret(t, result)
	checkErrorPrintsNoSecret(t, err)

	status, err := consulexec.Status(t.Context(), "login-1", consulexec.WithClient(srv.Client()))
	if err != nil {
		t.Fatal(err)
	}
	checkPrintsNoSecret(t, status)

	refusals := map[string][]consulexec.Option{
		"a missing safeguard": nil,
		"another input":       {consulexec.WithBatches("1"), consulexec.WithStdin([]byte(secretText))},
		"invalid values": {
			consulexec.WithToken(secretText + "\n"),
			consulexec.WithEnv(map[string]string{"A": secretText + "\x00"}),
			consulexec.WithEnv(map[string]string{"B=" + secretText: ""}),
			consulexec.WithArgs(secretText + "\x00"),
		},
	}
	for name, more := range refusals {
		t.Run(name, func(t *testing.T) {
			result, err := consulexec.Run(t.Context(), command, slices.Concat(options, more)...)
			if err == nil {
				t.Fatal("got no error, want a refusal")
			}
			checkPrintsNoSecret(t, result)
			checkErrorPrintsNoSecret(t, err)
		})
	}
}

// The race detector reports it if printing reads what the run writes.
func TestExecPrintsItsIDWhileItRuns(t *testing.T) {
	srv := exectest.NewServer(exectest.Node("web-1", answers("", 0)))
	defer srv.Close()

	e, err := consulexec.New("true", consulexec.WithClient(srv.Client()), consulexec.WithID("a-1", time.Hour))
	if err != nil {
		t.Fatal(err)
	}

	var run sync.WaitGroup
	defer run.Wait()
	run.Go(func() {
		if _, err := e.Run(t.Context()); err != nil {
			t.Error(err)
		}
	})

	for _, format := range []string{"%v", "%+v", "%#v", "%s", "%q", "%t"} {
		if got, want := fmt.Sprintf(format, e), `consulexec.Exec("a-1")`; got != want {
			t.Errorf("%s prints %s, want %s", format, got, want)
		}
	}
}

func TestExecThatIsNotFromNewCanBePrinted(t *testing.T) {
	got := fmt.Sprint((*consulexec.Exec)(nil), &consulexec.Exec{})
	if want := `<nil> consulexec.Exec("")`; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}
