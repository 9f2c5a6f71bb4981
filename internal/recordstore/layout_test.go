package recordstore

import (
	"testing"
)

func TestSimilarIDsHaveRecordsOfTheirOwn(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		long := longText[:200]
		ids := []string{"a", "A", "a ", "a/", "../a", "\xfe", "\xff", "\ufffd", long + "1", long + "2"}
		for _, id := range ids {
			call := c.read(withID(id))
			checkNames(t, "Acked", call.AckedNames())
			call.succeedOn("a")

			checkEqual(t, "the newest ID", c.list()[0].ID, id)
		}
	})
}
