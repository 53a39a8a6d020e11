package declared

import (
	"crypto/x509"
	"slices"

	"flotilla/internal/tenant/certauth"
)

// resourceCA returns the CA of the Keyspace resource that manages a, or nil. A retained keyspace
// has none, and a standby's copy has that of its original. Its common name is that of the
// resource's main keyspace.
func (a Actual) resourceCA() *x509.Certificate {
	if i := slices.IndexFunc(a.Trust, certauth.MadeByController); i >= 0 {
		return a.Trust[i]
	}
	return nil
}

// leaveToResource refuses those of a keyspace's changes that only its resource may make. The
// controller would undo a quota or a setting, and never trusts a CA again that was distrusted.
// Opening and suspending are the operator's.
func (p *planner) leaveToResource(name string, changes []Change) {
	ca := p.plan.State.Keyspaces[name].resourceCA()
	if ca == nil || p.file.FromResource {
		return
	}

	for _, c := range changes {
		switch {
		case c.Field == "open" || c.Field == "suspended":
		case p.file.origin == fromFile:
			p.refuse(
				fieldRef{name, c.Field},
				"a Keyspace resource manages it, so a file cannot change its %s: take it out of the file, and change "+
					"the resource that `kubectl get keyspaces -A -o wide` lists with %.63s",
				c.Field,
				ca.Subject.CommonName,
			)
			return
		case c.Field != "trust":
			p.notices.add(name, "a Keyspace resource manages it, and its controller undoes a change of what the resource declares")
			return
		}
	}
}
