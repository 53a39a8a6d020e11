package check

import "fmt"

// Attempt is one try of one operation. Every try has a command of its own.
type Attempt struct {
	Op     int
	Number int
}

// Outcomes checks that a request that was answered with "not applied" is never applied.
type Outcomes struct {
	refused, applied map[Attempt]bool
}

// Refused records that an attempt was answered with a code that says "not applied".
func (c *Outcomes) Refused(a Attempt, code fmt.Stringer) error {
	set(&c.refused, a, true)
	if c.applied[a] {
		return fmt.Errorf("try %d of operation %d was applied and is answered %q", a.Number, a.Op, code)
	}
	return nil
}

// Applied records that a machine was given an attempt's command.
func (c *Outcomes) Applied(a Attempt) error {
	set(&c.applied, a, true)
	if c.refused[a] {
		return fmt.Errorf("try %d of operation %d was answered as not applied, and is applied", a.Number, a.Op)
	}
	return nil
}
