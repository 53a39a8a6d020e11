package guard

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"runtime"
	"testing"

	"flotilla/raft/wire"
)

type badIs struct{ error }

func (e badIs) Is(target error) bool { return e == target.(badIs) }

// pickyIs panics only if it is asked whether the disk is full.
type pickyIs struct{ error }

func (pickyIs) Is(target error) bool {
	if target == wire.ErrNoSpace {
		panic("boom")
	}
	return false
}

type badAs struct{ error }

func (badAs) As(target any) bool { return target.(*badAs) != nil }

func TestCall(t *testing.T) {
	for name, f := range map[string]func() error{
		"panic": func() error { panic("boom") },
		"Goexit": func() error {
			runtime.Goexit()
			return nil
		},
		"nil pointer": func() error { return (*fs.PathError)(nil) },
		"wrapped nil": func() error { return fmt.Errorf("read: %w", (*fs.PathError)(nil)) },
		"nil cause":   func() error { return fmt.Errorf("read: %w", &wire.Error{Cause: (*Abort)(nil)}) },
		"bad Is":      func() error { return badIs{io.EOF} },
		"picky Is":    func() error { return pickyIs{io.EOF} },
		"bad As":      func() error { return badAs{io.EOF} },
	} {
		// Aborted would also find the nil *Abort that one of the errors wraps.
		err := Call(f)
		_, aborted := err.(*Abort)
		if !aborted {
			t.Errorf("%s: %v", name, err)
		}
	}
	for _, want := range []error{nil, io.EOF} {
		if err := Call(func() error { return want }); err != want {
			t.Errorf("got %v, want %v", err, want)
		}
	}
}

func TestPanicValueIsFoundOnlyOnRequest(t *testing.T) {
	err := fmt.Errorf("apply: %w", Call(func() error { panic(wire.ErrNoSpace) }))
	if errors.Is(err, wire.ErrNoSpace) {
		t.Error("a panic passes for its value")
	}
	opened := WithPanicValue(err)
	if !errors.Is(opened, wire.ErrNoSpace) || !Aborted(opened) || opened.Error() != err.Error() {
		t.Errorf("with its value, the error is %v", opened)
	}

	for _, value := range []any{"boom", (*fs.PathError)(nil), badIs{io.EOF}} {
		err := Call(func() error { panic(value) })
		if WithPanicValue(err) != err {
			t.Errorf("the error wraps a %T", value)
		}
	}
}

func TestRunAllocatesNothing(t *testing.T) {
	for _, result := range []error{nil, fmt.Errorf("read: %w", io.EOF)} {
		allocs := testing.AllocsPerRun(100, func() {
			var err error
			Run(func() error { return result }, &err)
		})
		if allocs != 0 {
			t.Errorf("%v allocations for the result %v", allocs, result)
		}
	}
}
