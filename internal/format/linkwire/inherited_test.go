package linkwire

import "testing"

// after applies changes, and passes the link through its encoding after each.
func after(t *testing.T, l Link, changes ...Change) Link {
	t.Helper()
	for _, c := range changes {
		next, err := l.After(c, 1)
		if err == nil {
			l, err = Read(next.Append(nil))
		}
		if err != nil {
			t.Fatalf("%+v after %+v: %v", l, c, err)
		}
	}
	return l
}

func TestInheritedLinkFencesOnlyOnceItIsAdopted(t *testing.T) {
	old := Link{State: Following}.Inherit()
	marked := old
	marked.Inherited = true
	replayFails := Change{Step: Diverge, Cause: CauseReplay}
	adopt := Change{Step: Adopt}
	for name, c := range map[string]struct {
		link    Link
		changes []Change
		fences  bool
	}{
		"as restored":                       {marked, nil, false},
		"after a replay has failed":         {marked, []Change{replayFails}, false},
		"adopted":                           {marked, []Change{adopt}, true},
		"adopted after a replay has failed": {marked, []Change{replayFails, adopt}, true},
		"below level 8":                     {old, nil, false},
		"below level 8, and compared":       {old, []Change{old.Divergence("differs", "")}, false},
		"below level 8, as 0.7 applies it":  {old, []Change{replayFails}, true},
	} {
		l := after(t, after(t, c.link, c.changes...), Change{Step: Promote, Attempt: 7})
		if fences := l.Attempt != 0; fences != c.fences {
			t.Errorf("%s: the promotion gives %+v", name, l)
		}
	}

	begin := Change{Step: Begin, Attempt: 7}
	if l, err := marked.After(begin, 1); err == nil {
		t.Errorf("a planned switch has begun: %+v", l)
	}
	after(t, marked, adopt, begin)

	// The replicas of 0.7 allow the first of these, and refuse the second.
	after(t, old, begin)
	if l, err := after(t, old, old.Divergence("differs", "")).After(adopt, 1); err == nil {
		t.Errorf("below level 8, a diverged link was adopted: %+v", l)
	}
}

func TestPromotedLinkIsAdoptedOnce(t *testing.T) {
	old := Link{State: Following}.Inherit()
	marked := old
	marked.Inherited = true
	promote, adopt := Change{Step: Promote, Attempt: 7}, Change{Step: Adopt, Attempt: 9}

	promoted := after(t, marked, promote)
	if !promoted.MayBeAdopted() {
		t.Errorf("the promotion gives %+v", promoted)
	}
	adopted := after(t, promoted, adopt, adopt)
	if adopted.Attempt != 9 || adopted.IsInherited() {
		t.Errorf("the adoption gives %+v", adopted)
	}

	for name, c := range map[string]struct {
		link   Link
		change Change
	}{
		"without an attempt":               {promoted, Change{Step: Adopt}},
		"with a second attempt":            {adopted, Change{Step: Adopt, Attempt: 11}},
		"below level 8, as 0.7 applies it": {after(t, old, promote), adopt},
	} {
		if l, err := c.link.After(c.change, 1); err == nil {
			t.Errorf("%s: the adoption gives %+v", name, l)
		}
	}
}
