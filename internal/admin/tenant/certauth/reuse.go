package certauth

import (
	"fmt"

	"flotilla/catalog"
)

// HasTrace reports whether anything in the catalog tells that the free name has had a keyspace or
// certificates, here or at the source of this standby.
func HasTrace(v *catalog.View, name string) bool {
	// A name can also be lifted only because a host of the cluster begins with it.
	r := v.Reservation(name)
	isInTable := r.State == catalog.NameKept || r.Lineage != 0 || r.OwnAfter != 0
	_, isSetAside := v.LastOwner(name)
	return isInTable || isSetAside || WasDeleted(v, name) || IsKeyspaceName(v, name) || IsFormerAtSource(v, name)
}

// ReuseAdvice returns the two commands that free a reserved name, for a refusal. It always has
// both, because the wrong one either locks the name's clients out or lets them into another
// tenant's keyspace.
func ReuseAdvice(name string) string {
	return fmt.Sprintf("`flotilla keyspace reuse %s --keep-certificates` (keeps its clients) or "+
		"`flotilla keyspace reuse %[1]s` (revokes their certificates)", name)
}
