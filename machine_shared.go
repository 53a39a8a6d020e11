package flotilla

import (
	"errors"
	"fmt"
	"reflect"
	"sync"
)

// Shared is a StateMachine that is designed to serve several groups as one object. The groups call
// it concurrently, each with indexes and snapshots of its own. If the program's constructor returns
// the same machine for a second group, and that machine has state and does not implement Shared,
// the node logs an error.
type Shared interface {
	StateMachine
	// SharedByGroups only marks the type. It is never called.
	SharedByGroups()
}

// ErrSharedMachine says that a constructor has returned the same Durable machine for two groups,
// and that the machine's applied index does not fit the second group's log. The second group is
// then out of service on this node. It is not repaired, because that would erase the state of
// both groups.
var ErrSharedMachine = errors.New("one state machine was returned for several groups")

const sharedMachineAdvice = "have the constructor return a separate machine for each group, or found the cluster with Config.Groups = 1 in an empty directory"

// machineUsers detects groups that share one state machine.
//
// A program gives the host a constructor, which is to return a new machine for each group. A common
// mistake is to return the same machine each time. Groups then call it concurrently, and a snapshot
// of one group replaces the state of all. To detect that, the host derives a key from each machine,
// which stands for the memory that holds its state (objectOf). That key is called the machine's
// object. Two groups with the same object share a machine.
//
// objects maps each group to its object, and groups maps each object to the set of groups that
// use it.
type machineUsers struct {
	mu      sync.Mutex
	objects map[GroupID]any
	groups  map[any]map[GroupID]bool
}

// add records that group id uses object. others is the number of other groups that use it. If that
// is not 0, other is one of them.
func (u *machineUsers) add(id GroupID, object any) (other GroupID, others int) {
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.objects == nil {
		u.objects = map[GroupID]any{}
		u.groups = map[any]map[GroupID]bool{}
	}
	if u.groups[object] == nil {
		u.groups[object] = map[GroupID]bool{}
	}
	// Pick any one of the groups.
	for other = range u.groups[object] {
		break
	}
	u.objects[id] = object
	u.groups[object][id] = true
	return other, len(u.groups[object]) - 1
}

// remove forgets the machine of group id, so that it can be garbage-collected or serve
// another group.
func (u *machineUsers) remove(id GroupID) {
	u.mu.Lock()
	defer u.mu.Unlock()
	object := u.objects[id]
	delete(u.objects, id)
	delete(u.groups[object], id)
	if len(u.groups[object]) == 0 {
		delete(u.groups, object)
	}
}

// registerMachine records that group id uses m, and reports whether another group uses m already.
// If so it logs an error, unless m implements Shared. It refuses nothing, because a program that
// was written without Shared may share a machine on purpose.
func (h *Host) registerMachine(id GroupID, m StateMachine) bool {
	h.machineUsers.remove(id)
	object := objectOf(reflect.ValueOf(m), maxWrappers)
	if object == nil {
		return false
	}
	other, others := h.machineUsers.add(id, object)
	// Log only when the second group arrives, so that there is one message for each machine.
	if _, meant := m.(Shared); others == 1 && !meant {
		h.alertLog.Error("one state machine was returned for several groups: they call it concurrently, and a snapshot of one replaces the state of all",
			"groups", []GroupID{other, id}, "type", fmt.Sprintf("%T", m), "next",
			sharedMachineAdvice+"; if it is made to be shared, implement flotilla.Shared")
	}
	return others > 0
}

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
