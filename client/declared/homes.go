package declared

import (
	"context"
	"slices"

	"flotilla/internal/admin/ops"
	"flotilla/internal/admin/tenant/certauth"
)

// The "home" of a CA is the keyspace that gets its clients if they name none
// (server/etcd/DESIGN.md#routing-of-clients). A file that lets two keyspaces share clients must say
// where those go, unless an operator has done so before. Only a standby's plan is exempt, because
// it repeats the trust of another cluster. In that plan, the first keyspace is the home of a CA
// that has none yet.

// caUse says how the keyspaces of a file use one CA.
type caUse struct {
	// first is the keyspace that is to trust the CA first. If an entry declares where the CA's
	// clients go, it is the keyspace of that entry, and isDeclared is set. noHome says that they
	// are to be refused.
	first              string
	isDeclared, noHome bool
	// mustBeChosen says that new trust relies on that declaration. It is then sent to the cluster
	// even if it moves no client.
	mustBeChosen bool
	// shared says that several keyspaces trust the CA. chained says that the file also has the CA
	// that has signed this one, or one that this one has signed.
	shared, chained bool
}

type caUses map[certauth.ID]*caUse

func declaresHome(ca ops.TrustedCA) bool { return ca.Home || ca.NoHome }

// findCAUses fills p.caUses, and refuses a file that contradicts itself about the home of a CA.
func (p *planner) findCAUses(q *ops.Declaration) {
	p.caUses = caUses{}
	parents := map[certauth.ID]certauth.ID{}
	for _, k := range q.Keyspaces {
		for _, ca := range k.Trust {
			cert := parsed(ca)
			id := certauth.IDOf(cert)
			if p.caUses[id] == nil {
				p.caUses[id], parents[id] = &caUse{first: k.Name}, certauth.IssuerOf(cert)
			}
			use, at := p.caUses[id], fieldRef{k.Name, "trust"}
			use.shared = use.shared || use.first != k.Name
			switch {
			case !declaresHome(ca):
			case ca.Home && ca.NoHome, use.isDeclared && use.noHome != ca.NoHome:
				p.refuse(at, "the file has both home and no-home for %s", nameOf(cert))
			case !use.isDeclared:
				use.first, use.isDeclared, use.noHome = k.Name, true, ca.NoHome
			case ca.Home && use.first != k.Name:
				p.refuse(at, "keyspace %s is already the home of %s, and a CA has only one", use.first, nameOf(cert))
			}
		}
	}

	for id, parent := range parents {
		if parent != id && p.caUses[parent] != nil {
			p.caUses[id].chained, p.caUses[parent].chained = true, true
		}
	}
}

// requireChoices refuses new trust by which two keyspaces would share clients, if neither the file
// nor the cluster says where those go. The node has compared each new CA with the trust that
// exists. It remains to compare the new ones with each other.
func (p *planner) requireChoices(q *ops.Declaration, d *ops.Description) {
	known := map[certauth.ID]bool{}
	var added []certauth.Trust
	var unchosen []certauth.Unchosen // one for each of added
	for i, k := range d.Keyspaces {
		for _, ca := range q.Keyspaces[i].Trust {
			t := certauth.NewTrust(k.Name, parsed(ca))
			known[t.CA] = true
			if j := slices.IndexFunc(k.Unchosen, func(u certauth.Unchosen) bool { return u.CA == t.CA }); j >= 0 {
				added, unchosen = append(added, t), append(unchosen, k.Unchosen[j])
			}
		}
	}

	for i, t := range added {
		u := unchosen[i]
		if p.reliesOnDeclaration(u.CA) {
			continue
		}
		isUndeclared := func(r certauth.Rival) bool { return !p.reliesOnDeclaration(r.CA) }
		for _, earlier := range added[:i] {
			if r, shares := t.RivalOf(earlier, known); shares && earlier.Keyspace != t.Keyspace && isUndeclared(r) {
				u.Rivals = append(u.Rivals, r)
				break
			}
		}
		if j := slices.IndexFunc(u.Rivals, isUndeclared); j >= 0 {
			p.refuse(fieldRef{t.Keyspace, "trust"}, "trust: %s. Choose once: write `no-home: true` in the CA's entry "+
				"to refuse such clients, or `home: true` in the entry of the keyspace that is to get them",
				u.Conflict(u.Rivals[j]))
		}
	}
}

// reliesOnDeclaration reports whether the file says where the clients of a CA go. If so, it notes
// that the plan must store that choice.
func (p *planner) reliesOnDeclaration(id certauth.ID) bool {
	use := p.caUses[id]
	if use == nil || !use.isDeclared {
		return false
	}
	use.mustBeChosen = true
	return true
}

// chooseHome plans to send the clients of ca where its entry in the keyspace name says. now is the
// same CA as the keyspace trusts it so far, or zero.
func (p *planner) chooseHome(name string, ca, now ops.TrustedCA) {
	use := p.caUses[certauth.IDOf(parsed(ca))]
	// A dump declares the home of every shared CA, also if nobody has chosen it. To apply that must
	// not count as a choice, unless new trust needs one.
	confirms := !now.Chosen && (now.Alone || use.mustBeChosen)
	if (now.Meets(ca) && !confirms) || use.first != name {
		return
	}
	p.addWarnings(now.Warnings)
	change := Change{Keyspace: name, Field: "home", To: nameOf(parsed(ca))}
	if ca.NoHome {
		change.Field = "no-home"
	}
	p.add(choosingHomes, change, trustAndChoose(name, ca))
}

// trustAndChoose returns the step that makes the keyspace name trust ca, and that stores where the
// entry wants its clients.
func trustAndChoose(name string, ca ops.TrustedCA) func(context.Context, Target) error {
	return func(ctx context.Context, c Target) error {
		_, err := ops.MoveClients.Call(ctx, c, ops.TrustRequest{Keyspace: name, Authority: ca.DER, NoHome: ca.NoHome})
		return err
	}
}
