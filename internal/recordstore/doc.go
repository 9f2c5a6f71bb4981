// Package recordstore stores the record of a run with an ID in Consul's KV store.
//
// A call is one invocation of consulexec.Run, and all calls with the same ID make up one run. The
// calls share one record, which is the run's source of truth. The record says which nodes have
// acknowledged the command, so that no node receives it twice, what their outcomes are, and which
// nodes have yet to start. This package defines the record's format and its transactions. Package
// recordsync decides what a call saves. Other terms, such as offer, fence and safeguard, are
// defined under "Terms" in docs/internals/design.md.
//
// # The keys
//
// The record is the folder <prefix>/ids/<hash of the ID>/, which contains these keys:
//
//	head            what the first call sets for all later calls; see head.go
//	lock            held by the session of the one call that may offer the command; see holder.go
//	nodes/<name>    a node that has acknowledged the command, and its outcome; see node.go
//	targets/<page>  the nodes that calls have selected or excluded; see targets.go
//	targets/services/<name>
//	                the services of a node before its batch, if the run watches all; see services.go
//	calls/<digest>  the options of an accepted call; see accepted.go and safeguards.go
//	summary         how many nodes are in each state, and the current batch; see summary.go
//	gates/…         shows that a call is waiting for approval or for health; see waits.go
//	new             shows that there are results that no call has returned; see contents.go
//	stop            who stopped or superseded the run, when and why; see stop.go
//	takeover        shows that the run has entered a deploy group, which the value names, or has
//	                superseded another run; see supersede.go
//
// Next to the records are two indexes, ids/expires/ and ids/started/, and the keys of the deploy
// groups (see [Succession]).
//
// Every caller can write to these keys, and so can every agent unless ACLs deny it. Any value may
// therefore be forged, and must be validated before it becomes part of a key or of a shell program.
//
// # The parts
//
// The package has three parts, each of which uses only the parts before it.
//
// [Contents] is the parsed form of a record's keys. It answers questions about the run, and uses
// neither a Consul client nor a clock. Start reading with contents.go.
//
// The readers are functions that return Contents, or a [Status] built from them. read.go reads one
// record, list.go reads all records, and succession.go reads the runs that precede a deploy. The
// readers need no [Call] and write nothing. Contents show who holds the lock, and can check in a
// transaction that the lock is unchanged, but they can neither take nor release it.
//
// [Lock] ensures that only one call at a time offers the command. It also keeps the call's [View]
// of the contents up to date. lock.go contains the protocol, and explains why no node receives the
// command twice.
//
// # The steps of a call
//
// Before an agent starts the command, it writes an ack to the folder of the call's session. That
// ack is the proof that the node has started, and the call soon saves it in the record, as a key
// under nodes/. After the session has ended, a checkpoint copies any remaining acks to the record.
// A call normally makes its own checkpoint. If it dies, the next call makes the checkpoint.
//
// A call takes these steps once for each of its sessions:
//
//  1. Wait until the lock is free and its last holder has been checkpointed ([Lock.Acquire]).
//  2. Take the lock, unless another call has held it since step 1 (also Acquire).
//  3. Save the call's options and nodes ([Lock.NewWriter] and [Lock.SaveSelection]).
//  4. Offer the command to the nodes that are not in [Contents.Acked]. A [Writer] saves their acks
//     and outcomes. [Lock.Check] precedes the offers.
//  5. Release the lock, and checkpoint the session ([Lock.Release]).
//
// Between two sessions, a call may wait without the lock (see gate.go). Only [Lock.RequestStop],
// [Lock.Supersede] and expiry (see expiry.go) change a record without taking these steps.
//
// A run's successor, the deploy or rollback that follows it, may have to collect the outcomes of
// commands that the run left running. The successor does so by acting as a call of that run, and
// takes that run's lock.
package recordstore
