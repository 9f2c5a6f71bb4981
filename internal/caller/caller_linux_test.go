package caller

import (
	"os"
	"runtime/debug"
	"testing"
)

func TestHasCrashedKeepsNoDescriptor(t *testing.T) {
	// A service with a large heap rarely collects its garbage.
	defer debug.SetGCPercent(debug.SetGCPercent(-1))

	countDescriptors := func() int {
		entries, err := os.ReadDir("/proc/self/fd")
		if err != nil {
			t.Fatal(err)
		}
		return len(entries)
	}
	session := "consulexec x by " + Name()
	before := countDescriptors()

	for range 10 {
		HasCrashed(session)
	}

	if after := countDescriptors(); after > before {
		t.Errorf("%d descriptors are open, want %d as before", after, before)
	}
}
