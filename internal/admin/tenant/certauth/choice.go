package certauth

import (
	"crypto/x509"
	"fmt"

	"flotilla/catalog"
)

// An operator's choice of a CA's home outranks every binding that nobody has chosen, and the
// choices for the CAs above it. It yields to the choices for its intermediates, which say more
// precisely whose those clients are. So the order of two choices does not matter.

// Choice is what an operator who has a keyspace trust a CA says about the CA's home.
type Choice uint8

// These are the choices.
const (
	// KeepHome says nothing. The keyspace becomes the home only of a CA that has no binding.
	KeepHome Choice = iota
	// MoveHere makes the keyspace the home.
	MoveHere
	// NoHome refuses the CA's clients unless they name a keyspace.
	NoHome
)

// ChoiceOf returns the choice that two flags stand for. If both are set, it is the safer one.
func ChoiceOf(move, noHome bool) Choice {
	switch {
	case noHome:
		return NoHome
	case move:
		return MoveHere
	}
	return KeepHome
}

// IsChosen reports whether an operator has chosen the home of a CA, or that it has none.
func IsChosen(v *catalog.View, id ID) bool {
	b, _ := Find(v, id)
	return b.isChosen()
}

// HasNoHome reports whether an operator has chosen that the clients of a CA must name a keyspace.
func HasNoHome(v *catalog.View, id ID) bool {
	b, _ := Find(v, id)
	return b.isChosen() && !b.HasHome()
}

func (b Binding) isChosen() bool { return b.rank != noRank && b.rank < inheritedRank }

// Choose returns the changes that make a keyspace the home of a CA, or that leave the CA without a
// home if keyspace is empty.
func Choose(v *catalog.View, keyspace string, ca *x509.Certificate) []catalog.Change {
	b, _ := Find(v, IDOf(ca))
	b.home, b.rank = fitToNote(keyspace), chainOf(v, ca).rankOfChoice(v)
	return append(store(v, caPrefix+string(IDOf(ca)), b), unmark(v, keyspace, ca)...)
}

// boundCA is a trusted CA with its binding.
type boundCA struct {
	Trust
	Binding
}

// chain has the trusted CAs that are or may be above one CA, and those below it whose bindings
// outrank its own.
type chain struct{ above, winnersBelow []boundCA }

func chainOf(v *catalog.View, ca *x509.Certificate) (c chain) {
	trusts, self := trustsOf(v), NewTrust("", ca)
	known := map[ID]bool{self.CA: true}
	for _, t := range trusts {
		known[t.CA] = true
	}

	own, _ := effectiveBinding(v, ca)
	seen := map[ID]bool{self.CA: true}
	for _, t := range trusts {
		isAbove := t.hasSigned(self) || t.mayBeAbove(self, known)
		isBelow := self.hasSigned(t) || self.mayBeAbove(t, known)
		if seen[t.CA] || (!isAbove && !isBelow) {
			continue
		}
		seen[t.CA] = true
		b, _ := effectiveBinding(v, t.ca)
		if isAbove {
			c.above = append(c.above, boundCA{t, b})
		} else if own.rank == noRank || b.rank <= own.rank {
			c.winnersBelow = append(c.winnersBelow, boundCA{t, b})
		}
	}
	return c
}

// rankOfChoice returns the rank of a choice that is made now for the chain's CA.
func (c chain) rankOfChoice(v *catalog.View) uint64 {
	newest := inheritedRank - v.Topology.Version
	rank := newest
	for _, below := range c.winnersBelow {
		if below.isChosen() {
			rank = max(rank, min(below.rank+1, inheritedRank-1))
		}
	}
	for _, above := range c.above {
		// No rank lies between the two, and the choice must at least take effect.
		if above.isChosen() && above.rank <= rank {
			return newest
		}
	}
	return rank
}

// displacements returns a warning for each intermediate whose clients would leave their keyspace if
// home became the home of ca. home is empty for none.
func displacements(v *catalog.View, home string, ca *x509.Certificate) (all []string) {
	fate := "read and write " + home
	if home == "" {
		fate = "are refused"
	}
	c := chainOf(v, ca)
	rank := c.rankOfChoice(v)
	for _, below := range c.winnersBelow {
		if below.rank >= rank && below.HasHome() && !below.LeadsTo(home) {
			all = append(all, fmt.Sprintf("clients of %s that name no keyspace were bound to %s, and then %s "+
				"if their chain leads to %s", subjectOf(below.ca), below.home, fate, subjectOf(ca)))
		}
	}
	return all
}
