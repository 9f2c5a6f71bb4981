package recordstore

import (
	"testing"

	"github.com/consulexec/consulexec/exectest"
)

func TestReadersDoNotKnowAnUnusedID(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		_, err := c.readStatus()

		checkError(t, err, ErrUnknown)
		checkError(t, c.peekAtNodes(t.Context()), ErrUnknown)
	})
}

func TestPeekFindsTheAcksOfADeadCallAndWritesNothing(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		first := c.newCall(withService("web")).leaveAcks("A")
		keys := c.server.Keys("")

		reader := c.peek()

		checkNames(t, "Acked", reader.AckedNames(), "A")
		checkEqual(t, "ServiceOf", reader.ServiceOf(reader.Acked["a"]), "web")
		checkEqual(t, "RunName", reader.Head.RunName, first.view.Head.RunName)
		checkNames(t, "the keys", c.server.Keys(""), keys...)
	})
}

func TestPeekLeavesAcksToALiveHolder(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		holder := c.newCall().begin("a")
		c.server.Put(holder.layout().Ack("", "a"), nil)

		reader := c.peek()

		checkNames(t, "Acked", reader.AckedNames())
	})
}

func TestPeekNeedsNoAccessToTheFoldersOfSessions(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		c.newCall().succeedOn("a")
		c.newCall().leaveAcks("b")
		c.once(isListing, exectest.Deny)

		reader := c.peek()

		checkNames(t, "Acked", reader.AckedNames(), "a")
	})
}
