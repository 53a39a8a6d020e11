package declared

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"flotilla/catalog"
	"flotilla/client"
	"flotilla/client/protocol"
	"flotilla/internal/admin/ops"
	"flotilla/server/survey"
)

// Standby makes the cluster the standby of another, as catalog.Standby describes. The zero value
// takes a declaration away.
type Standby struct {
	Of          []string `json:"of" yaml:"of,flow"`
	Credentials string   `json:"credentials,omitempty" yaml:"credentials,omitempty"`
	Keyspaces   []string `json:"keyspaces,omitempty" yaml:"keyspaces,flow,omitempty"`
	Except      []string `json:"except,omitempty" yaml:"except,flow,omitempty"`
}

func (s *Standby) stored() catalog.Standby {
	return catalog.Standby{
		Of:          s.Of,
		Credentials: s.Credentials,
		Keyspaces:   s.Keyspaces,
		Except:      s.Except,
	}
}

var standbyField = fieldRef{field: "standby"}

// addStandby adds the standby's part to the plan, which lists the changes that bring the cluster in
// line with the file f.
//
// A standby is a cluster that keeps copies of the keyspaces of another cluster, its source. Its
// declaration names the source and the keyspaces to copy. A file may set the declaration, remove it
// by giving an empty one, or leave it alone by giving none (f.Standby is nil).
//
// addStandby also checks the plan's other changes against the copies, because the standby would
// undo a change to a copy. For that it asks the cluster to compare itself with the source, and gets
// an ops.StandbyPlan. It asks only if f has a declaration, or if the plan changes a keyspace that
// the stored declaration covers.
func (p *Plan) addStandby(ctx context.Context, c ops.Sender, f *File, d *ops.Description) (err error) {
	// d is the cluster's present state, and d.Standby its stored declaration.
	changesCopy := slices.ContainsFunc(p.Changes, func(c Change) bool {
		return c.Keyspace != "" && d.Standby.Covers(c.Keyspace)
	})
	var s ops.StandbyPlan
	switch {
	case f.Standby == nil && !changesCopy:
		return nil
	case f.Standby != nil && f.Standby.stored().IsZero():
		p.removeStandby(d)
		return nil
	case f.Standby == nil || isStored(f.Standby.stored(), d.Standby):
		// The declaration stays as it is, so ShowStandby is enough. Unlike PlanStandby, it works
		// with a read-only certificate.
		s, err = ops.ShowStandby.Call(ctx, c, ops.StandbyRequest{})
	default:
		s, err = ops.PlanStandby.Call(ctx, c, f.Standby.stored())
	}

	// If the cluster refuses the request as wrong, that is a mistake in the file.
	check := checker{file: f}
	if refusal, ok := errors.AsType[*client.Error](err); ok && refusal.Problem.Class == protocol.ClassUsage {
		check.refuse(standbyField, "standby: %s", refusal.Problem.Message)
	} else if err != nil {
		return err
	}
	if f.Standby != nil && err == nil {
		p.declareStandby(&check, s, d)
	}
	p.checkCopies(&check, s)
	return check.mistakes.orNil()
}

// isStored reports whether the declaration in a file equals the stored one. Stored URLs always have
// a scheme and a port, which the file may omit.
func isStored(given, stored catalog.Standby) bool {
	sameURL := func(given, stored string) bool {
		_, address, _ := strings.Cut(stored, "://")
		return slices.Contains(
			[]string{stored, address, strings.TrimSuffix(stored, ":2379"), strings.TrimSuffix(address, ":2379")},
			given,
		)
	}
	if !slices.EqualFunc(given.Of, stored.Of, sameURL) {
		return false
	}
	given.Of, given.Life = stored.Of, stored.Life
	return given.Equal(stored)
}

// removeStandby plans to take the declaration away. A restore of the cluster may have left the
// declaration out, which StandbyMissing says. removeStandby then stores the empty one, to confirm
// that none is wanted.
func (p *Plan) removeStandby(d *ops.Description) {
	if !d.Standby.IsZero() {
		p.Costs = append(
			p.Costs,
			"cluster: new keyspaces of the source are no longer copied, nor are changes of access and revocations; "+
				"the copies go on following until you switch or delete them",
		)
		p.setStandby(Change{Field: "standby", From: describeStandby(d.Standby)}, catalog.Standby{})
	} else if d.StandbyMissing {
		p.setStandby(Change{Field: "standby", From: "missing since a restore"}, catalog.Standby{})
	}
}

// declareStandby plans to store the declaration, s.Declared. If the source cannot be read
// (s.Failure), it refuses a change of the source's addresses or credentials. The patterns of
// keyspaces may change even then.
func (p *Plan) declareStandby(check *checker, s ops.StandbyPlan, d *ops.Description) {
	was := d.Standby
	p.Standby = &s
	if s.Failure != "" && (!slices.Equal(s.Declared.Of, was.Of) || s.Declared.Credentials != was.Credentials) {
		check.refuse(standbyField, "standby: %s", s.Failure)
	}
	if s.Declared.Equal(was) {
		return
	}

	change := Change{Field: "standby", From: describeStandby(was), To: describeStandby(s.Declared)}
	// The declarations differ only in Life, which identifies the source's history and changes when
	// the source is rebuilt or restored.
	if change.From == change.To {
		change.To = "the same source, which was rebuilt or restored"
	}
	// Accepting a rebuilt or restored source makes the copies in s.Update take over its access
	// rules. p.Rights lists such changes of access for the operator.
	if was.Life != 0 && was.Life != s.Declared.Life && len(s.Update) > 0 {
		p.Rights = append(
			p.Rights,
			survey.Names("keyspace", s.Update)+
				": the copy takes the access that the source has now, even where that lets more clients in",
		)
	}
	if d.StandbyMissing {
		p.Rights = append(p.Rights, "cluster: it was restored, and with the declaration a switch here fences the real source: leave it out in a drill")
	}
	p.setStandby(change, s.Declared)
}

// setStandby adds the change c, which stores the declaration to. It is listed first, and is carried
// out in the phase that changes the cluster's settings.
func (p *Plan) setStandby(c Change, to catalog.Standby) {
	p.Changes = slices.Insert(p.Changes, 0, c)
	p.steps[defaulting] = append(p.steps[defaulting], step{c, func(ctx context.Context, c Target) error {
		_, err := ops.SetStandby.Call(ctx, c, to)
		return err
	}})
}

// checkCopies refuses to create a keyspace in the place of a copy, and warns of changes that the
// standby would undo.
func (p *Plan) checkCopies(check *checker, s ops.StandbyPlan) {
	// These are the keyspaces that the standby has yet to copy, has to update, or has up to date.
	isCopy := map[string]bool{}
	for _, name := range slices.Concat(s.Copy, s.Update, s.Current) {
		isCopy[name] = true
	}

	// To create a keyspace under a copy's name is refused if a file asks for it. A single command,
	// which is planned as if it were a file, only gets a notice. Any other change to an existing
	// copy would be undone by the standby.
	var undone, inTheWay []string
	for _, c := range p.Changes {
		if isCopy[c.Keyspace] && c.Creates() && check.file.origin != fromFile {
			inTheWay = append(inTheWay, c.Keyspace)
		} else if isCopy[c.Keyspace] && c.Creates() {
			check.refuse(
				fieldRef{c.Keyspace, "name"},
				"the standby is to copy the source's keyspace of this name, and an empty one would be in "+
					"the way: take it out of the file, or list it under standby.except",
			)
		} else if _, exists := p.State.Keyspaces[c.Keyspace]; exists && isCopy[c.Keyspace] {
			undone = append(undone, c.Keyspace)
		}
	}

	if len(inTheWay) > 0 {
		p.Notices = append(
			p.Notices,
			survey.Names("keyspace", inTheWay)+
				": the standby cannot copy the source's keyspace while this one has its name",
		)
	}
	if len(undone) > 0 {
		p.Costs = append(
			p.Costs,
			survey.Names("keyspace", slices.Compact(undone))+
				": the standby sets the source's values again, so change them there",
		)
	}
}

// describeStandby returns "" if s declares nothing.
func describeStandby(s catalog.Standby) string {
	if s.IsZero() {
		return ""
	}
	text := "of " + strings.Join(s.Of, ",")
	if s.Credentials != "" {
		text += " with " + s.Credentials
	}
	if len(s.Keyspaces) > 0 {
		text += fmt.Sprintf(" for %s", strings.Join(s.Keyspaces, ","))
	}
	if len(s.Except) > 0 {
		text += fmt.Sprintf(" except %s", strings.Join(s.Except, ","))
	}
	return text
}
