// Package recordstore keeps the record of an ID in Consul's KV store. All calls with the ID
// share it. It is the one account of the run: which nodes have acknowledged the command and with
// what outcome, so that no node gets it twice, and which are still to come. This package owns its
// format and its transactions. Package recordsync decides what a call saves in it.
//
// The record is the folder <prefix>/ids/<hash of the ID>/, with these keys:
//
//	head            what all calls have in common; see [Head]
//	lock            held by the session of the one call that may offer the command
//	nodes/<name>    a node that has acknowledged the command, and its outcome; see node.go
//	targets/<page>  the other nodes that calls have selected or excluded; see targets.go
//	calls/<digest>  the options of an accepted call; see safeguards.go
//	gates/…         a call waits for approval or for health; see [GateMark]
//	summary         how many nodes are in each state, and the batch; see summary.go
//	new             there are results that no call has returned; see below
//	takeover        the run has entered its deploy group, or superseded the run that it rolls back
//	stop            who has stopped or superseded the run, when and why
//
// Beside the records are two indexes, ids/expires/ and ids/started/, and the deploy groups: see
// [Succession].
//
// The proof that a node has started the command is its agent's own ack. The session of a call
// with an ID leaves its keys behind when it ends, and from then on no agent can add another.
// A checkpoint then turns those acks into keys under nodes/, if their nodes are selected. The
// call does that itself, or the next one does if it has died. So a call goes through these steps,
// once for each of its sessions:
//
//  1. [Record.WaitUnlocked] reads the record, and checkpoints the previous lock holder's session.
//  2. [Record.TryLock] takes the lock.
//  3. A [Writer] records the call's options and nodes. That must succeed before the first offer,
//     and before each gate.
//  4. The call offers the command to the nodes that are not in [Record.Acked], and the Writer saves
//     what becomes of them. These writes may fail, because an ack stays until its node is saved.
//  5. The call destroys its session, and [Record.Checkpoint] or [Record.Close] records its acks.
//
// The key "lock" stays when it is not held. Its value names the last holder until that is
// checkpointed, and its index is the version of the record, which transactions check.
//
// The key "new" decides which of several calls reports a result. It is set together with each new
// result, and a call that is about to return deletes it while it still holds the lock. So it stays
// if a call dies before that. A call that ends at its gate has no lock, and does not know what others
// have added. It deletes the key only if its value, the name of the last call to set it, is its own.
// A checkpoint leaves that value empty.
//
// [ReadStatus], [List] and [Record.Peek] look at records without the lock, and write nothing.
//
// Every caller can write to these keys, and so can every agent unless ACLs deny it. So nothing that is
// read from them is trusted to be part of a key or of a shell program before it has been checked.
package recordstore
