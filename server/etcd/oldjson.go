package etcd

import (
	"bytes"
	"encoding/json"
	"errors"
	"slices"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// strictJSON is the parser of etcd 3.6 and later.
var strictJSON = protojson.UnmarshalOptions{DiscardUnknown: true, RecursionLimit: maxDepth}

var errNotARequest = errors.New("the JSON does not match the schema of this request")

// parseOldJSON parses a request that strictJSON has refused. It also takes these forms, as the
// gateway of etcd 3.4 and 3.5 does:
//   - base64 with line breaks, which Ruby and Perl write by default, and bytes as a list of numbers
//   - null in place of the request, and any text after the request
//   - a field that is given twice, and several alternatives of a oneof
//   - any JSON of a number inside quotes, such as "null"
//
// It reads the text once, and builds no tree of it, so it needs at most jsonCopies copies.
func parseOldJSON(text []byte, m proto.Message) error {
	proto.Reset(m)
	d := json.NewDecoder(bytes.NewReader(text))
	_, err := readOldMessage(d, m.ProtoReflect(), maxDepth)
	return err
}

// enter reads the token that begins an object or a list. It reports false if null stands there.
func enter(d *json.Decoder, opening json.Delim) (bool, error) {
	token, err := d.Token()
	if err != nil || token == nil {
		return false, err
	}
	if token != opening {
		return false, errNotARequest
	}
	return true, nil
}

// readOldMessage reads an object into m, and reports false if it finds null. depth is how many
// levels of messages may still begin.
func readOldMessage(d *json.Decoder, m protoreflect.Message, depth int) (found bool, err error) {
	if depth == 0 {
		return false, errNotARequest
	}
	found, err = enter(d, '{')
	if !found {
		return false, err
	}
	for d.More() {
		if err := readOldField(d, m, depth); err != nil {
			return false, err
		}
	}
	_, err = d.Token()
	return true, err
}

// readOldField reads the name and the value of one field of m.
func readOldField(d *json.Decoder, m protoreflect.Message, depth int) error {
	token, err := d.Token()
	if err != nil {
		return err
	}
	name, _ := token.(string)
	field := m.Descriptor().Fields().ByJSONName(name)
	if field == nil {
		field = m.Descriptor().Fields().ByTextName(name)
	}

	switch {
	case field == nil:
		return d.Decode(new(json.RawMessage))
	case field.Message() == nil:
		return readOldScalar(d, m, field)
	case field.IsList():
		m.Clear(field)
		return readOldList(d, m.Mutable(field).List(), depth)
	}
	value := m.NewField(field)
	found, err := readOldMessage(d, value.Message(), depth-1)
	if found {
		m.Set(field, value)
	}
	return err
}

// readOldList reads a list of messages.
func readOldList(d *json.Decoder, list protoreflect.List, depth int) error {
	if found, err := enter(d, '['); !found {
		return err
	}
	for d.More() {
		found, err := readOldMessage(d, list.AppendMutable().Message(), depth-1)
		if err != nil {
			return err
		}
		if !found {
			return errNotARequest
		}
	}
	_, err := d.Token()
	return err
}

// readOldScalar reads the value of a field of m that holds no messages.
func readOldScalar(d *json.Decoder, m protoreflect.Message, field protoreflect.FieldDescriptor) error {
	var text json.RawMessage
	if err := d.Decode(&text); err != nil {
		return err
	}

	// Parse the field in a message of its own.
	alone := m.New()
	parse := func(value []byte) error {
		object := slices.Concat([]byte(`{"`+field.TextName()+`":`), value, []byte("}"))
		return strictJSON.Unmarshal(object, alone.Interface())
	}
	err := parse(text)
	switch {
	case err == nil || field.IsList():
	case field.Kind() == protoreflect.BytesKind:
		var b []byte
		err = json.Unmarshal(text, &b)
		alone.Set(field, protoreflect.ValueOfBytes(b))
	case field.Kind() == protoreflect.Int64Kind || field.Kind() == protoreflect.Uint64Kind:
		if unquoted := bytes.Trim(text, `"`); json.Valid(unquoted) {
			err = parse(unquoted)
		}
	}
	if err != nil {
		return err
	}

	// A client that writes out every field gives zero for the alternatives that it does not mean.
	// So zero does not displace another alternative. Etcd 3.5 picks one at random.
	value := alone.Get(field)
	if oneof := field.ContainingOneof(); oneof != nil && value.Equal(field.Default()) {
		if other := m.WhichOneof(oneof); other != nil && other != field {
			return nil
		}
	}
	m.Clear(field)
	if alone.Has(field) {
		m.Set(field, value)
	}
	return nil
}
