// Package sharing notices that a program has returned one state machine for several groups, also
// behind adapters.
package sharing

import (
	"reflect"
	"sync"

	"flotilla/raft/wire"
)

// Users detects groups that share one state machine.
//
// A program gives the host a constructor, which is to return a new machine for each group. A common
// mistake is to return the same machine each time. Groups then call it concurrently, and a snapshot
// of one group replaces the state of all. To detect that, the host derives a key from each machine,
// which stands for the memory that holds its state (ObjectOf). That key is called the machine's
// object. Two groups with the same object share a machine.
//
// objects maps each group to its object, and groups maps each object to the set of groups that
// use it.
type Users struct {
	mu      sync.Mutex
	objects map[wire.GroupID]any
	groups  map[any]map[wire.GroupID]bool
}

// Add records that group id uses object. others is the number of other groups that use it. If that
// is not 0, other is one of them.
func (u *Users) Add(id wire.GroupID, object any) (other wire.GroupID, others int) {
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.objects == nil {
		u.objects = map[wire.GroupID]any{}
		u.groups = map[any]map[wire.GroupID]bool{}
	}
	if u.groups[object] == nil {
		u.groups[object] = map[wire.GroupID]bool{}
	}
	// Pick any one of the groups.
	for other = range u.groups[object] {
		break
	}
	u.objects[id] = object
	u.groups[object][id] = true
	return other, len(u.groups[object]) - 1
}

// Remove forgets the machine of group id, so that it can be garbage-collected or serve
// another group.
func (u *Users) Remove(id wire.GroupID) {
	u.mu.Lock()
	defer u.mu.Unlock()
	object := u.objects[id]
	delete(u.objects, id)
	delete(u.groups[object], id)
	if len(u.groups[object]) == 0 {
		delete(u.groups, object)
	}
}

// ObjectOf returns the key that stands for the state of machine, or nil if it has none.
func ObjectOf(machine any) any { return objectOf(reflect.ValueOf(machine), maxWrappers) }

// maxWrappers is the largest number of wrappers that objectOf looks through. A limit is needed
// because pointers can form a cycle.
const maxWrappers = 8

// objectOf returns a map key that is equal for two machines if they have their state in the same
// memory. For a pointer or a map, that is its address. It returns nil for a machine without state.
//
// A constructor may wrap the same machine in a new adapter each time. So objectOf looks through up
// to depth wrappers. A wrapper is a pointer to a struct whose only field has a method Apply, or a
// struct with one field that is passed by value.
func objectOf(v reflect.Value, depth int) any {
	if depth == 0 {
		return nil
	}
	switch v.Kind() {
	case reflect.Interface:
		return objectOf(v.Elem(), depth)
	case reflect.Map:
		if !v.IsNil() {
			return v.UnsafePointer()
		}
	case reflect.Pointer:
		return objectOfPointer(v, depth)
	case reflect.Struct:
		return objectOfStruct(v, depth)
	}
	return nil
}

// objectOfPointer is objectOf for a pointer. A pointer is its own key, unless it points to an
// adapter around another machine.
func objectOfPointer(v reflect.Value, depth int) any {
	// Values of size zero have no state, and may all share one address.
	if v.IsNil() || v.Type().Elem().Size() == 0 {
		return nil
	}
	if target := v.Elem(); isAdapter(target) {
		return objectOf(target.Field(0), depth-1)
	}
	return v.UnsafePointer()
}

// isAdapter reports whether v is a struct whose only field refers to something with a method Apply.
func isAdapter(v reflect.Value) bool {
	if v.Kind() != reflect.Struct || v.NumField() != 1 || v.Field(0).Kind() == reflect.Struct {
		return false
	}
	_, hasApply := v.Field(0).Type().MethodByName("Apply")
	return hasApply
}

// objectOfStruct is objectOf for a struct that is passed by value. Each group gets a copy of such a
// struct, so groups can share state only through a field such as a pointer.
func objectOfStruct(v reflect.Value, depth int) any {
	for _, field := range v.Fields() {
		key := objectOf(field, depth-1)
		if key == nil {
			continue
		}
		if v.NumField() == 1 { // the struct is only a wrapper
			return key
		}
		// Use the whole struct as the key if it can be one, because another field, such as the
		// group's id, may tell two machines apart.
		if v.CanInterface() && v.Comparable() {
			return v.Interface()
		}
	}
	return nil
}
