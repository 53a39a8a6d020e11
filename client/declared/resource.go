package declared

import (
	"crypto/x509"
	"slices"

	"flotilla/internal/admin/tenant/certauth"
)

// resourceCA returns the CA of the Kubernetes Keyspace resource that manages the keyspace, or nil.
// The resource's controller makes a CA for it, so trusting such a CA marks a keyspace as managed.
//
// A keyspace that was retained after its resource's deletion has no such CA. The copy of a managed
// keyspace at a standby cluster has the CA of its original. The CA's common name is the name of the
// resource's main keyspace.
func (a Actual) resourceCA() *x509.Certificate {
	if i := slices.IndexFunc(a.Trust, certauth.MadeByController); i >= 0 {
		return a.Trust[i]
	}
	return nil
}

// leaveToResource refuses changes to a keyspace that a Keyspace resource manages, unless they come
// from that resource (FromResource). The controller would undo a changed quota or setting, and
// never trusts a distrusted CA again. Opening and suspending remain up to the operator.
//
// Only changes from a real file are refused. A single command, such as `flotilla keyspace set`, is
// carried out. It gets a notice that the controller will undo the change, unless it changes the
// trusted CAs.
func (p *planner) leaveToResource(name string, changes []Change) {
	ca := p.plan.State.Keyspaces[name].resourceCA()
	if ca == nil || p.file.FromResource {
		return
	}

	for _, c := range changes {
		switch {
		case c.Field == "open" || c.Field == "suspended":
			// The operator may change these.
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
