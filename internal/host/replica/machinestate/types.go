package machinestate

import (
	"reflect"

	"flotilla/internal/format/kvwire"
	"flotilla/raft/multiraft"
)

// MachineType says what a node can tell of a state machine without calling it. The numbers are sent
// between nodes.
type MachineType uint8

const (
	// UnknownMachine is reported for a keyspace, for a replica without a machine, and by a node
	// of version 0.10.
	UnknownMachine MachineType = iota
	// OwnMachine is the program's own.
	OwnMachine
	// KVMachine is the one of package kv.
	KVMachine
	// KVWrapper holds a machine of package kv. Only a query shows whether it takes kv's commands.
	KVWrapper
)

// maxWrappers bounds the search for a wrapped machine, since machines may refer to each other.
const maxWrappers = 8

// TypeOf returns the type of m, which may be nil. It reads the fields of m, so no method of m may
// be running.
func TypeOf(m multiraft.StateMachine) MachineType {
	if m == nil {
		return UnknownMachine
	}
	return typeOf(reflect.ValueOf(m), maxWrappers)
}

// typeOf is TypeOf for a machine or a pointer to one. It looks only into fields that are machines
// themselves, and at most depth wrappers deep.
func typeOf(v reflect.Value, depth int) MachineType {
	for v.Kind() == reflect.Pointer || v.Kind() == reflect.Interface {
		if v.Kind() == reflect.Pointer && v.IsNil() {
			v = reflect.Zero(v.Type().Elem()) // the machine may set the field later
		} else {
			v = v.Elem()
		}
	}
	if v.Kind() != reflect.Struct || depth < 0 {
		return OwnMachine
	}
	machine := reflect.TypeFor[multiraft.StateMachine]()
	for _, field := range v.Fields() {
		t := field.Type()
		if t == reflect.TypeFor[kvwire.MachineMark]() {
			return KVMachine
		}
		isMachine := t.Implements(machine) || reflect.PointerTo(t).Implements(machine)
		if isMachine && typeOf(field, depth-1) != OwnMachine {
			return KVWrapper
		}
	}
	return OwnMachine
}
