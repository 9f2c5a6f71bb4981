package rollout

import (
	"reflect"
	"testing"

	"github.com/consulexec/consulexec/internal/nodes"
)

// The engine has both a Rollout and its set, so a call of the wrong one would compile.
func TestSetHasNoMethodOfTheRollout(t *testing.T) {
	set := reflect.TypeFor[*nodes.Set]()
	rollout := reflect.TypeFor[*Rollout]()

	for i := range rollout.NumMethod() {
		name := rollout.Method(i).Name
		if _, isShared := set.MethodByName(name); isShared {
			t.Errorf("both Set and Rollout have %s, want that of the set on nodes.Controller", name)
		}
	}
}
