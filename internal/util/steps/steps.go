// Package steps opens the parts of something in order, and closes them in reverse.
package steps

import (
	"context"
	"errors"
	"fmt"
	"slices"
)

// Step opens one part. Its name appears in errors. Close undoes it gracefully, and Kill abruptly.
// If Close is nil, there is nothing to undo. If Kill is nil, Close is used in its place.
type Step struct {
	Name              string
	Open, Close, Kill func(context.Context) error
}

// Stack remembers the steps that have succeeded. The zero value is empty.
type Stack struct{ opened []Step }

// Open runs list in order, until a step fails or ctx ends. The caller must undo the earlier steps
// in either case.
func (s *Stack) Open(ctx context.Context, list []Step) error {
	for _, step := range list {
		err := context.Cause(ctx)
		if err == nil {
			err = step.Open(ctx)
		}
		if err != nil {
			return fmt.Errorf("%s: %w", step.Name, err)
		}
		s.opened = append(s.opened, step)
	}
	return nil
}

// Undo undoes the steps in reverse order, and continues after an error.
func (s *Stack) Undo(ctx context.Context, abruptly bool) error {
	var errs []error
	for _, step := range slices.Backward(s.opened) {
		undo := step.Close
		if abruptly && step.Kill != nil {
			undo = step.Kill
		}
		if undo == nil {
			continue
		}
		if err := undo(ctx); err != nil {
			errs = append(errs, fmt.Errorf("close %s: %w", step.Name, err))
		}
	}
	s.opened = nil
	return errors.Join(errs...)
}

// Always adapts a function that cannot fail.
func Always(do func()) func(context.Context) error {
	return func(context.Context) error {
		do()
		return nil
	}
}
