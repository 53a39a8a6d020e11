package etcd

import (
	"bytes"
	"encoding/base64"
	"encoding/binary"
	"encoding/json"
	"io"
	"slices"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// This file converts an encoded protobuf message to JSON without decoding all of it at once. A
// message has the type encoded, which is a list of byte slices that form the message when they are
// joined. A field may begin and end anywhere in those slices.
//
// For example, a large RangeResponse is converted one field at a time (jsonObject.field):
//   - The header and each KeyValue are messages, so writeJSONOf calls itself for them.
//   - If a KeyValue is large too, its key and value are streamed as base64 (jsonObject.base64).
//   - The count is a number, which protojson converts (jsonObject.scalar).

// maxTranslatedBytes is the size in bytes of the largest message that is converted in one step.
// Such a step takes about seven times the message's size in memory.
const maxTranslatedBytes = 32 << 10

// writeJSONOf writes an encoded protobuf message as compact JSON. prototype is any message of the
// same type.
//
// A large message is translated field by field, so the memory does not grow with its size. The
// items of a repeated field must be adjacent, as they are in every message of this server.
func writeJSONOf(w io.Writer, prototype protoreflect.Message, message encoded) error {
	if message.size() <= maxTranslatedBytes {
		text, err := translate(prototype, slices.Concat(message...))
		if err == nil {
			_, err = w.Write(text)
		}
		return err
	}
	o := jsonObject{w: w, prototype: prototype}
	o.print("{")
	// Clone the list of slices, because cut changes it. The bytes are not copied.
	for rest := slices.Clone(message); o.err == nil && len(rest) > 0; {
		o.field(&rest)
	}
	o.endList()
	o.print("}")
	return o.err
}

// translate converts a whole encoded message to compact JSON.
func translate(prototype protoreflect.Message, message []byte) ([]byte, error) {
	m := prototype.New().Interface()
	if err := proto.Unmarshal(message, m); err != nil {
		return nil, err
	}
	text, err := protojson.MarshalOptions{UseProtoNames: true}.Marshal(m)
	if err != nil {
		return nil, err
	}
	var compact bytes.Buffer // protojson adds spaces that differ from build to build
	err = json.Compact(&compact, text)
	return compact.Bytes(), err
}

// jsonObject writes the fields of one message as the members of a JSON object. prototype is any
// message of the same type. After an error, jsonObject writes nothing more.
type jsonObject struct {
	w         io.Writer
	prototype protoreflect.Message
	list      protoreflect.FieldDescriptor // the repeated field whose JSON array is open, or nil
	written   bool                         // whether any field was written
	err       error
}

func (o *jsonObject) print(text string) {
	if o.err == nil {
		_, o.err = io.WriteString(o.w, text)
	}
}

// field writes the first field of rest as JSON, and removes it from rest.
func (o *jsonObject) field(rest *encoded) {
	// A field begins with two varints: its tag, and then its value or the length of its content.
	// The server's messages have no fields of fixed width. tagBytes and valueBytes are the lengths
	// of the varints, and negative if one cannot be parsed.
	prefix := rest.peek(2 * binary.MaxVarintLen64)
	number, wireType, tagBytes := protowire.ConsumeTag(prefix)
	value, valueBytes := protowire.ConsumeVarint(prefix[max(tagBytes, 0):])
	if tagBytes < 0 || valueBytes < 0 {
		if rest.size() == 0 {
			// Only empty slices were left, so the message has ended.
			*rest = nil
		} else {
			o.err = io.ErrUnexpectedEOF
		}
		return
	}

	tagAndValue := rest.cut(tagBytes + valueBytes)
	content := encoded(nil)
	if wireType == protowire.BytesType {
		content = rest.cut(int(value))
	}

	switch f := o.prototype.Descriptor().Fields().ByNumber(number); {
	case f == nil:
		// Skip a field that the message's type does not have.
	case f.Kind() == protoreflect.MessageKind:
		o.begin(f)
		if o.err == nil {
			o.err = writeJSONOf(o.w, o.prototypeOf(f), content)
		}
	case f.Kind() == protoreflect.BytesKind && (value > 0 || f.IsList()):
		// Keys and values can be large, so they are streamed. An empty one that is not in a list
		// goes to scalar, which leaves it out as protojson does.
		o.begin(f)
		o.base64(content)
	default:
		o.scalar(slices.Concat(append(tagAndValue, content...)...))
	}
}

// prototypeOf returns an empty message of the type that the field f holds.
func (o *jsonObject) prototypeOf(f protoreflect.FieldDescriptor) protoreflect.Message {
	if f.IsList() {
		return o.prototype.NewField(f).List().NewElement().Message()
	}
	return o.prototype.NewField(f).Message()
}

// begin writes what comes before a value of f: a comma if the value continues the open array, and
// otherwise the field's name, with a bracket if it is repeated.
func (o *jsonObject) begin(f protoreflect.FieldDescriptor) {
	if f == o.list {
		o.print(",")
		return
	}
	o.separate()
	o.print(`"` + string(f.Name()) + `":`)
	if f.IsList() {
		o.list = f
		o.print("[")
	}
}

// separate prepares for a new member: it closes an open array, and writes a comma unless the member
// is the first.
func (o *jsonObject) separate() {
	o.endList()
	if o.written {
		o.print(",")
	}
	o.written = true
}

func (o *jsonObject) endList() {
	if o.list != nil {
		o.list = nil
		o.print("]")
	}
}

// base64 writes content as a JSON string in base64.
func (o *jsonObject) base64(content encoded) {
	o.print(`"`)
	encoder := base64.NewEncoder(base64.StdEncoding, o.w)
	for i := 0; i < len(content) && o.err == nil; i++ {
		_, o.err = encoder.Write(content[i])
	}
	if o.err == nil {
		o.err = encoder.Close()
	}
	o.print(`"`)
}

// scalar writes one small encoded field, such as a number. It translates a message that has only
// this field, and writes the text between the braces. A field with its default value gives "{}",
// and is left out.
func (o *jsonObject) scalar(field []byte) {
	var text []byte
	text, o.err = translate(o.prototype, field)
	if len(text) > len("{}") {
		o.separate()
		o.print(string(text[1 : len(text)-1]))
	}
}

// peek returns the first n bytes, or all if there are fewer.
func (e encoded) peek(n int) (head []byte) {
	for i := 0; i < len(e) && len(head) < n; i++ {
		head = append(head, e[i][:min(len(e[i]), n-len(head))]...)
	}
	return head
}

// cut removes the first n bytes, and returns them without a copy.
func (e *encoded) cut(n int) (head encoded) {
	for n > 0 && len(*e) > 0 {
		first := (*e)[0]
		taken := min(n, len(first))
		head = append(head, first[:taken])
		n -= taken
		(*e)[0] = first[taken:]
		if taken == len(first) {
			*e = (*e)[1:]
		}
	}
	return head
}
