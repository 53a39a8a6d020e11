package level

import (
	"reflect"
	"slices"
	"strings"
)

// A cluster's upgrade level says which features all of its nodes know. The variable table has a row
// for each level, from the lowest (Base) to the highest that this program knows (Top). The row
// lists what that level has added: commands, settings, fields and formats. The functions in this
// file look up the lowest level at which such a feature may be used. Their result listed says
// whether the table has the feature at all.

// find returns the lowest level for whose row has returns true. If there is none, it returns Top
// and false. So a feature that was left out of the table by mistake is refused as long as the
// cluster may have older nodes.
func find(has func(*additions) bool) (_ Level, listed bool) {
	for l := Base; l <= Top; l++ {
		if has(&table[l]) {
			return l, true
		}
	}
	return Top, false
}

// OfCommand returns the level that the command of group 0 with this name needs. A particular
// command may need a higher level because of the fields that are set in it (see OfFields).
func OfCommand(name string) (_ Level, listed bool) {
	return find(func(a *additions) bool { return slices.Contains(a.commands, name) })
}

// OfSetting returns the level that a setting of the cluster or of a keyspace needs.
func OfSetting(name string) (_ Level, listed bool) {
	return find(func(a *additions) bool { return slices.Contains(a.settings, name) })
}

// OfKeyspaceOp returns the level that an operation on a keyspace needs, which is at least
// MinServing. op is an mvccwire.Op.
func OfKeyspaceOp(op byte) (_ Level, listed bool) {
	l, listed := find(func(a *additions) bool { return op != 0 && op <= a.lastKeyspaceOp })
	return max(l, MinServing), listed
}

// OfField returns the level that a field of a record needs. A record is a struct that is stored or
// sent. A field that was added to an existing record is always tagged "optional", so a field
// without that tag has the level Base.
func OfField(record reflect.Type, field reflect.StructField) (_ Level, listed bool) {
	if !strings.Contains(field.Tag.Get("record"), "optional") {
		return Base, true
	}
	name := record.Name() + "." + field.Name
	return find(func(a *additions) bool { return slices.Contains(a.fields, name) })
}

// OfFields returns the highest level that any non-zero field of record needs, including the fields
// of nested values.
func OfFields(record any) Level { return ofValue(reflect.ValueOf(record)) }

func ofValue(v reflect.Value) Level {
	highest := Base
	switch v.Kind() {
	case reflect.Pointer:
		return ofValue(v.Elem())
	case reflect.Slice, reflect.Array:
		for i := range v.Len() {
			highest = max(highest, ofValue(v.Index(i)))
		}
	case reflect.Struct:
		for field, value := range v.Fields() {
			if !value.IsZero() {
				own, _ := OfField(v.Type(), field)
				highest = max(highest, own, ofValue(value))
			}
		}
	}
	return highest
}

// OfFormat returns the lowest level at which the stored format of this name may be written with the
// given version number. The number 0 counts as 1.
func OfFormat(name string, number uint64) (_ Level, listed bool) {
	return find(func(a *additions) bool { return a.formats[name] >= max(number, 1) })
}

// Format returns the highest version number of a stored format that a cluster at l may write, or 0
// if it may not write that format at all.
//
// The levels above MinServing are reached only when the operator finalizes an upgrade. So code that
// writes a format of such a level must get its version number from here. A test fails if the
// code has such a number as a constant.
func (l Level) Format(name string) (number uint64) {
	for i := Base; i <= l; i++ {
		number = max(number, table[i].formats[name])
	}
	return number
}
