// Package recordstore keeps the record of an ID in Consul's KV store. All calls with the ID
// share it. It is the one account of the run: which nodes have acknowledged the command and with
// what outcome, so that no node gets it twice, and which are still to come. This package owns its
// format and its transactions. Package recordsync decides what a call saves in it.
//
// # The keys
//
// The record is the folder <prefix>/ids/<hash of the ID>/, with these keys:
//
//	head            what all calls have in common; see head.go
//	lock            held by the session of the one call that may offer the command; see holder.go
//	nodes/<name>    a node that has acknowledged the command, and its outcome; see node.go
//	targets/<page>  the nodes that calls have selected or excluded; see targets.go
//	calls/<digest>  the options of an accepted call; see accepted.go and safeguards.go
//	summary         how many nodes are in each state, and the batch; see summary.go
//	gates/…         a call waits for approval or for health; see waits.go
//	new             there are results that no call has returned; see contents.go
//	stop            who has stopped or superseded the run, when and why; see stop.go
//	takeover        the run has entered the group that this names, or superseded another; see supersede.go
//
// Beside the records are two indexes, ids/expires/ and ids/started/, and the deploy groups: see
// [Succession].
//
// Every caller can write to these keys, and so can every agent unless ACLs deny it. So nothing that is
// read from them is trusted to be part of a key or of a shell program before it has been checked.
//
// # The parts
//
// Each of the three parts uses only those before it.
//
// The [Contents] are a value that is parsed from those keys, and answers questions. They have no client and
// no clock. Start with contents.go.
//
// Readers return contents, or a [Status] made of them: read.go for one record, list.go for all, and
// succession.go for the runs before a deploy. They need no [Call], and write nothing. The contents show who
// holds the lock, and can check its version in a transaction, but can neither take nor release it.
//
// The [Lock] lets one call at a time offer the command. It keeps the call's [View] of the contents up to
// date. lock.go has its protocol, and says why no node gets the command twice.
//
// # The steps of a call
//
// The proof that a node has started the command is its agent's own ack, in the folder of the call's session.
// The call soon saves it as a key under nodes/. Once the session has ended, a checkpoint saves the rest. The
// call makes that itself, or the next one does if it has died. So a call takes these steps, once for each of
// its sessions:
//
//  1. Wait until the lock is free, and its last holder is checkpointed ([Lock.Acquire]).
//  2. Take the lock, unless another call has had it since step 1 (also Acquire).
//  3. Save the call's options and nodes ([Lock.NewWriter] and [Lock.SaveSelection]).
//  4. Offer the command to the nodes that are not in [Contents.Acked]. A [Writer] saves what becomes of them.
//     [Lock.Check] precedes each offer but the call's first.
//  5. Release the lock, and checkpoint the session ([Lock.Release]).
//
// Between two sessions, a call may wait without the lock (gate.go). Only [Lock.RequestStop], [Lock.Supersede]
// and expiry (expiry.go) change a record without taking these steps. A successor that has to collect the
// outcomes of a run does so as a call of that run, with its lock.
package recordstore
