package recordstore

import (
	"slices"
	"testing"
)

func TestDigestIgnoresTheOrderOfNames(t *testing.T) {
	ab := digestOf([]Option{{Name: "WithNodes", Values: []string{"a", "b"}}})
	ba := digestOf([]Option{{Name: "WithNodes", Values: []string{"b", "a"}}})
	if ab != ba {
		t.Errorf("got the digests %s and %s, want them equal", ab, ba)
	}
}

func TestDeselectingATargetLeavesTheRestOfItsGroup(t *testing.T) {
	const first, second = "1111111111111111", "2222222222222222"
	status := targetStatus{Selections: []string{first, second}, State: Pending}
	list := newTargetList()
	list.parsePage("targets/0", marshal([]targetGroup{{targetStatus: status, Names: []string{"a", "b"}}}))

	list.byName["a"].deselectBy(first)

	if got := list.byName["b"].Selections; !slices.Equal(got, status.Selections) {
		t.Errorf("b has the selections %q, want %q", got, status.Selections)
	}
}

func TestNewPageDoesNotReplaceOneAfterAGap(t *testing.T) {
	list := newTargetList()
	list.parsePage("targets/1", marshal([]targetGroup{{Names: []string{"a"}}}))

	if got := list.unusedKey(); got == "targets/1" {
		t.Errorf("the new page has the key %s, want an unused one", got)
	}
}
