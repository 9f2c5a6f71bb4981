package format

import (
	"reflect"
	"regexp"
	"strings"
	"testing"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/cmd/consul-exec/internal/fixture"
)

// documentedSchema returns the section of the documentation that describes -format=json.
func documentedSchema(t *testing.T) string {
	_, schema, _ := strings.Cut(fixture.ReadFile(t, "../../main.go"), "# JSON")
	schema, _, _ = strings.Cut(schema, "\npackage main")
	return schema
}

func TestAllJSONFieldsAreDocumented(t *testing.T) {
	fieldPattern := regexp.MustCompile(`(?m)^//\t *([a-z0-9_]+)  `)
	var documented strings.Builder
	for _, match := range fieldPattern.FindAllStringSubmatch(documentedSchema(t), -1) {
		documented.WriteString(match[1] + "\n")
	}

	actual := "output_sha256\n" // NodeResult has it in an unexported field
	for _, object := range []any{consulexec.Event{}, jsonSummary{}, consulexec.NodeResult{}} {
		for _, field := range reflect.VisibleFields(reflect.TypeOf(object)) {
			if !field.IsExported() {
				continue
			}
			name, _, _ := strings.Cut(field.Tag.Get("json"), ",")
			actual += name + "\n"
			if field.Type == reflect.TypeFor[[]byte]() {
				actual += name + "_base64\n"
			}
		}
	}
	fixture.CheckSameLines(t, "documented fields", documented.String(), actual)
}

func TestAllJSONValuesAreDocumented(t *testing.T) {
	values := []string{
		"targets", "submit", "ack", "output", "heartbeat", "exit", "lost", "summary",
		"no_response", "exited", "running", "killed", "skipped",
	}
	schema := documentedSchema(t)
	for _, value := range values {
		if !regexp.MustCompile(`\b` + value + `\b`).MatchString(schema) {
			t.Errorf("the value %s is not documented", value)
		}
	}
}
