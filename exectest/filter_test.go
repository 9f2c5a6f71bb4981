package exectest

// The conformance tests in test/integration check what filter expressions select, and
// do so on real Consul, too.

import (
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/hashicorp/consul/api"
	"github.com/hashicorp/go-bexpr"
)

// filterableLists maps the paths that take a filter expression to the types of their
// items. The names are those of startConformanceServer.
var filterableLists = map[string]reflect.Type{
	"/v1/catalog/nodes":             reflect.TypeFor[api.Node](),
	"/v1/catalog/service/web":       reflect.TypeFor[api.CatalogService](),
	"/v1/catalog/node-services/old": reflect.TypeFor[api.AgentService](),
	"/v1/health/service/web":        reflect.TypeFor[api.ServiceEntry](),
	"/v1/health/node/old":           reflect.TypeFor[api.HealthCheck](),
}

// queryWithFilter requests a list with a filter expression, and discards the result.
func queryWithFilter(srv *Server, path, expression string) error {
	_, err := srv.Client().Raw().Query(path, new(any), &api.QueryOptions{Filter: expression})
	return err
}

// A nil pointer on the way to a field would make go-bexpr panic.
func TestFilterCanSelectEveryField(t *testing.T) {
	srv := startConformanceServer(t)

	for path, itemType := range filterableLists {
		fields, err := selectable{}.GetFieldConfigurations(itemType)
		if err != nil || len(fields) == 0 {
			t.Errorf("%s: got %d fields and error %v, want some fields", path, len(fields), err)
		}

		fields.Walk(func(fieldPath bexpr.FieldPath, field *bexpr.FieldConfiguration) bool {
			expression := expressionFor(fieldPath, field)
			err := queryWithFilter(srv, path, expression)

			// A struct supports no operation; only its fields do.
			if err != nil && field.SupportedOperations != nil {
				t.Errorf("%s with filter %q: got error %v, want none", path, expression, err)
			}
			return true
		})
	}
}

// expressionFor returns a filter expression that reads a field.
func expressionFor(path bexpr.FieldPath, field *bexpr.FieldConfiguration) string {
	selector := strings.ReplaceAll(path.String(), "<any>", "lan") // <any> is a map's key
	if slices.Contains(field.SupportedOperations, bexpr.MatchIsEmpty) {
		return selector + " is empty"
	}
	return selector + " == 0"
}

func TestFilterRefusesHiddenFieldsAndBadSyntax(t *testing.T) {
	srv := startConformanceServer(t)
	expressions := []string{"CreateIndex == 1", "Node.CreateIndex == 1", "Locality.Region == x", "Node =="}
	const want = "Failed to create boolean expression evaluator: "

	for path := range filterableLists {
		for _, expression := range expressions {
			if err := queryWithFilter(srv, path, expression); !isStatusError(err, 500, want) {
				t.Errorf("%s with filter %q: got error %v, want status 500 with %q",
					path, expression, err, want)
			}
		}
	}
}
