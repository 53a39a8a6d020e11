// Package declared makes a cluster match a description of its settings and keyspaces. It is the
// code behind `flotilla apply`, `flotilla cluster dump` and the Kubernetes controller
// (DESIGN.md#declared-keyspaces), and gives the copies on a standby the access and settings of
// their originals. The commands that make a single change, such as `flotilla keyspace set`, get
// their warnings from its plan too.
//
//	file, err := declared.Parse("tenants.yaml", text, ".")
//	plan, err := declared.Prepare(ctx, c, file)
//	err = plan.Apply(ctx, c, declared.Options{})
//
// What a description omits stays as it is, and no keyspace is ever deleted. Nothing is stored about
// a run: the next plan is made from the cluster's state, so it finishes an interrupted one.
//
// # Files
//
//	file.go      the description, and the checks that need no cluster
//	parse.go     reads it from YAML or JSON
//	load.go      reads it from several files
//	dump.go      writes a cluster's state as a description
//	state.go     asks the cluster for its state, and to check the declared values
//	plan.go      compares the two, as a pure function
//	trust.go     compares the trusted CAs
//	homes.go     decides where the clients of a shared CA go
//	quota.go     compares the quotas, and refuses one that would stop a keyspace
//	costs.go     says what a change gives up
//	command.go   makes the plan of a single command
//	standby.go   adds the declaration of a standby to a plan
//	past.go      refuses to create a keyspace that had data
//	resource.go  refuses to change a keyspace that a Keyspace resource manages
//	apply.go     carries a plan out
package declared
