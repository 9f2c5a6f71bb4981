package exectest

import (
	"reflect"

	"github.com/hashicorp/go-bexpr"
)

// newFilter compiles the request's filter expression for lists of type []T. Without
// an expression, the filter selects everything.
func newFilter[T any](c *call) (*bexpr.Filter, error) {
	config := &bexpr.EvaluatorConfig{Registry: selectable{}}
	return bexpr.CreateFilter(c.params.Get("filter"), config, []T{})
}

// selectable is a bexpr.Registry of the fields that a filter expression can select.
type selectable struct{}

// GetFieldConfigurations returns the selectable fields of a type.
func (selectable) GetFieldConfigurations(t reflect.Type) (bexpr.FieldConfigurations, error) {
	fields, err := bexpr.NilRegistry.GetFieldConfigurations(t)
	removeUnselectable(fields)
	return fields, err
}

// removeUnselectable removes, at any depth, the fields that the types of package api
// have but Consul's expressions cannot select.
func removeUnselectable(fields bexpr.FieldConfigurations) {
	for name, field := range fields {
		switch name {
		case "CreateIndex", "ModifyIndex", "Locality", "ServiceLocality":
			delete(fields, name)
		default:
			removeUnselectable(field.SubFields)
		}
	}
}
