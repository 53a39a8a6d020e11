package link

// A link that came with a restored cluster is inherited. That cluster may be a drill beside the
// real standby, so the link fences nothing until a declaration adopts it
// (DESIGN.md#inherited-links). A planned switch is therefore refused, and no advice may lead the
// operator to disturb the source.

// refusedAsInherited is the result of the check "state" before a planned switch.
const refusedAsInherited = "this cluster was restored and may be a drill, so the keyspace must not fence its source. " +
	"In a drill, " + rehearse + ". At the real standby, " + adopt

// unfencedAsInherited is the problem of a link that was promoted, and has not been adopted.
const unfencedAsInherited = "this cluster was restored and may be a drill, so the keyspace does not fence its source, " +
	"which takes writes if it runs. At the real standby, apply its declaration again with --not-a-drill, or see that the source is shut down"

const (
	rehearse = "cut this cluster off from the source, and switch with --source-lost --ignore-writers"
	adopt    = "apply its declaration again; without one, set the keyspace aside and follow the source again"
)

// lossAdvice is what an operator should do who says that a source is lost, although it is not.
type lossAdvice struct {
	// answers is for a source that serves, and refuses for one that rejects the credentials.
	answers, refuses string
	// suspended is for a suspended source, which counts as lost.
	suspended string
}

var (
	ordinaryAdvice = lossAdvice{
		answers: "switch without --source-lost, which loses nothing, or stop the source first",
		refuses: "correct the credentials, or stop the source first",
		suspended: "resume it and switch without --source-lost to lose none. " +
			"If it is resumed later, it takes writes until it is fenced, some seconds after that",
	}
	inheritedAdvice = lossAdvice{
		answers:   "this cluster was restored. In a drill, " + rehearse + ". At the real standby, " + adopt,
		refuses:   "correct the credentials",
		suspended: "resume it first to copy them. If it is resumed later, it takes writes",
	}
)

// adviceOnLoss returns the advice that suits the link.
func (r *runner) adviceOnLoss() lossAdvice {
	if r.link().IsInherited() {
		return inheritedAdvice
	}
	return ordinaryAdvice
}

// warnOfInherited returns the further check that the promotion of an inherited link has. Package
// failover knows such a link by the check's name.
func warnOfInherited() Check {
	return warned("this cluster was restored and may be a drill, so the keyspace will not fence its source. " +
		"At the real standby, first apply its declaration again, with --not-a-drill").
		named("inherited")
}
