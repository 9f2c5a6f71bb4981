package rollout

import "fmt"

// A Size is the size of a batch or of the floor: a number of nodes, or a percentage of all nodes.
type Size struct {
	N       int
	Percent bool
}

// String returns the size in the form "3" or "25%".
func (s Size) String() string {
	if s.Percent {
		return fmt.Sprintf("%d%%", s.N)
	}
	return fmt.Sprint(s.N)
}

// of returns the size as a number of nodes, out of total. A percentage is rounded up.
func (s Size) of(total int) int {
	if s.Percent {
		return max(1, (total*s.N+99)/100)
	}
	return s.N
}

// batchSize returns the size of the next batch, out of total nodes. Each size applies until that
// many more nodes have succeeded, and the last size applies from then on. For example, with sizes
// 1, 3 and 10, batches have size 1 until the first success, size 3 until the fourth, and then size
// 10. So only successes make batches grow, and a repeated call makes the same batches as the first
// call.
//
// If sizes is empty, all nodes form one batch.
func batchSize(sizes []Size, total, successes int) int {
	size := total
	for _, next := range sizes {
		size = next.of(total)
		if successes < size {
			break
		}
		successes -= size
	}
	return size
}
