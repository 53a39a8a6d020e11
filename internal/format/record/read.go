package record

import "flotilla/raft/wire"

// check validates untrusted bytes before the msgpack library decodes them.
//
// A shape describes how one Go type is encoded. s.kind says what sort of value it is. s.limit is
// the largest number or length, or the exact length for a fixed kind. A list has the shape of its
// elements in s.element. A struct is an array of s.fields, of which the first s.required must be
// present and the rest are optional. If s.skipUnknown is set, unknown fields may follow.
//
// check reads one value of shape s from r, and appends it to dst in the form that the library
// needs: with nil for each missing optional field and for each empty list. It also reports whether
// the value is the zero value of its type, which checkFields needs to know. Errors are recorded
// in r.
//
// If r has not failed afterwards, every element that a count declares is there, has the right kind
// and all its required fields, and is within its limits. So a short input cannot make the library
// allocate a long list of large structs.
func (s *shape) check(dst []byte, r *wire.Reader) (_ []byte, zero bool) {
	switch s.kind {
	case kindBool:
		v := r.Bool()
		return wire.AppendBool(dst, v), !v
	case kindNumber:
		v := r.UintMax(s.limit)
		return wire.AppendUint(dst, v), v == 0
	case kindText:
		v := r.String(int(s.limit))
		return wire.AppendString(dst, v), v == ""
	case kindBytes, kindFixedBytes, kindBinaryText:
		return s.checkBytes(dst, r)
	case kindList:
		return s.checkElements(dst, r, r.ArrayLen(int(s.limit)))
	case kindFixedList:
		r.Array(int(s.limit))
		return s.checkElements(dst, r, int(s.limit))
	case kindNodeSet:
		v := wire.ReadNodes(r)
		return appendNodeSet(dst, v), v == nil
	case kindMembership:
		return s.checkMembership(dst, r)
	}
	// The remaining kind is a struct.
	return s.checkFields(dst, r, s.countFields(r, 0))
}

// checkBytes is check for the kinds that are encoded as bytes.
func (s *shape) checkBytes(dst []byte, r *wire.Reader) (_ []byte, zero bool) {
	v := r.Bytes()
	var shortest uint64
	switch s.kind {
	case kindFixedBytes:
		shortest = s.limit
	case kindBinaryText: // a string that is encoded as bytes must not be empty
		shortest = 1
	}
	if n := uint64(len(v)); n < shortest || n > s.limit {
		r.Fail(s.name, wire.ErrInvalid)
	}
	return wire.AppendBytes(dst, v), len(v) == 0
}

// checkMembership is check for a Raft membership, which has a reader of its own in package wire.
// The library needs it as a struct: its log index, followed by its four sets of nodes.
func (s *shape) checkMembership(dst []byte, r *wire.Reader) (_ []byte, zero bool) {
	m := wire.ReadMembership(r)
	dst = wire.AppendArray(dst, len(s.fields))
	dst = wire.AppendUint(dst, uint64(m.Index))
	zero = m.Index == 0
	for _, set := range [][]wire.NodeID{m.Voters, m.Learners, m.Outgoing, m.Demoted} {
		dst = appendNodeSet(dst, set)
		zero = zero && set == nil
	}
	return dst, zero
}

// checkElements checks the next n values of r as the elements of the list s. Its results are those
// of check.
func (s *shape) checkElements(dst []byte, r *wire.Reader, n int) (_ []byte, zero bool) {
	if n == 0 {
		return wire.AppendNil(dst), true
	}
	dst = wire.AppendArray(dst, n)
	for ; n > 0 && r.Err() == nil; n-- {
		dst, _ = s.element.check(dst, r)
	}
	return dst, false
}

// countFields reads the header of a struct's array, and returns the number of fields in it. head is
// the number of elements, such as a version, that come before the fields.
func (s *shape) countFields(r *wire.Reader, head int) int {
	if s.skipUnknown {
		// Any number of fields may come, but each takes at least one of the remaining bytes.
		return r.ArrayLen(r.Len()) - head
	}
	// With optional fields, the array may be shorter than s.fields. Without any, its length
	// is fixed.
	if s.required < len(s.fields) {
		return r.ArrayLen(head+len(s.fields)) - head
	}
	r.Array(head + s.required)
	return s.required
}

// checkFields checks the next n elements of r as the fields of a struct. A writer must leave out
// the optional fields at the end that are zero. So checkFields refuses a struct whose last present
// field is optional and zero. This rule gives each value only one encoding, so that equal values
// have equal checksums.
func (s *shape) checkFields(dst []byte, r *wire.Reader, n int) (_ []byte, zero bool) {
	// Refuse a struct that lacks a required field, or that has unknown fields without
	// s.skipUnknown.
	if n < s.required || (n > len(s.fields) && !s.skipUnknown) {
		r.Fail(s.name, wire.ErrInvalid)
		return dst, true
	}

	dst = wire.AppendArray(dst, len(s.fields))
	zero = true
	var lastZero bool
	for _, f := range s.fields[:min(n, len(s.fields))] {
		dst, lastZero = f.check(dst, r)
		zero = zero && lastZero
	}
	if n > len(s.fields) {
		// The writer is newer, and has sent fields that this program does not know.
		skip(r, n-len(s.fields))
		return dst, false
	}
	if n > s.required && lastZero {
		r.Fail("last field of "+s.name, wire.ErrInvalid)
	}

	for range s.fields[n:] {
		dst = wire.AppendNil(dst)
	}
	return dst, zero
}

// skip reads and discards n values of any kind. It adds the elements of a nested array to n instead
// of calling itself, so deep nesting costs no stack.
func skip(r *wire.Reader, n int) {
	for ; n > 0 && r.Err() == nil; n-- {
		if !skipScalar(r) {
			// The value must be an array. Add its elements to the values that are left to skip.
			// Each of those takes at least a byte, which bounds the length.
			n += r.ArrayLen(max(r.Len()-n, 0))
		}
	}
}

// skipScalar discards the next value of r unless it is an array, and reports whether it did.
//
// A Reader cannot tell the kind of the next value without reading it. So skipScalar tries each kind
// on a copy of r, and moves r forward only if the read succeeds.
func skipScalar(r *wire.Reader) bool {
	asNumber, asBool, asBytes, asText := *r, *r, *r, *r
	asNumber.Uint()
	if adoptIfRead(r, &asNumber) {
		return true
	}
	asBool.Bool()
	if adoptIfRead(r, &asBool) {
		return true
	}
	asBytes.Bytes()
	if adoptIfRead(r, &asBytes) {
		return true
	}
	_ = asText.String(asText.Len())
	return adoptIfRead(r, &asText)
}

// adoptIfRead moves r to the position of its copy trial, unless the read from trial has failed.
func adoptIfRead(r, trial *wire.Reader) bool {
	if trial.Err() != nil {
		return false
	}
	*r = *trial
	return true
}

func appendNodeSet(dst []byte, ids []wire.NodeID) []byte {
	if ids == nil {
		return wire.AppendNil(dst)
	}
	return wire.AppendNodes(dst, ids)
}
