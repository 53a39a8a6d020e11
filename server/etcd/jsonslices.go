package etcd

import (
	"bufio"
	"bytes"
	"encoding/base64"
	"encoding/binary"
	"encoding/json"
	"io"
	"slices"
	"strconv"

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
//   - The header and each KeyValue are messages, so they are converted field by field too.
//   - Keys and values are streamed as base64 (jsonObject.base64).
//   - Revisions and versions are written here as well. A call of protojson for each KeyValue would
//     take most of the request's time.
//   - protojson converts all other fields, such as the flag "more" (jsonObject.scalar).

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
	buffered := bufio.NewWriter(w)
	// Clone the list of slices, because writeFields changes it. The bytes are not copied.
	if err := writeFields(buffered, prototype, slices.Clone(message)); err != nil {
		return err
	}
	return buffered.Flush()
}

// writeFields writes message as a JSON object, one field at a time. It changes the list message.
func writeFields(w *bufio.Writer, prototype protoreflect.Message, message encoded) error {
	o := jsonObject{w: w, prototype: prototype}
	o.print("{")
	for o.err == nil && len(message) > 0 {
		o.field(&message)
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
	w         *bufio.Writer
	prototype protoreflect.Message
	list      protoreflect.FieldDescriptor // the repeated field whose JSON array is open, or nil
	item      protoreflect.Message         // an empty item of that array, once one was needed
	written   bool                         // whether any field was written
	err       error
}

func (o *jsonObject) print(text string) {
	if o.err == nil {
		_, o.err = o.w.WriteString(text)
	}
}

func (o *jsonObject) write(text []byte) {
	if o.err == nil {
		_, o.err = o.w.Write(text)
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

	rest.skip(tagBytes + valueBytes)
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
			o.err = writeFields(o.w, o.prototypeOf(f), content)
		}
	case f.Kind() == protoreflect.BytesKind && (value > 0 || f.IsList()):
		// Keys and values can be large, so they are streamed. An empty one that is not in a list
		// goes to scalar, which leaves it out as protojson does.
		o.begin(f)
		o.base64(content)
	case f.Kind() == protoreflect.Int64Kind && wireType == protowire.VarintType && value != 0:
		// In JSON, protobuf's numbers of 64 bits are strings.
		o.begin(f)
		o.print(`"`)
		o.write(strconv.AppendInt(o.w.AvailableBuffer(), int64(value), 10))
		o.print(`"`)
	default:
		o.scalar(f, slices.Concat(append(encoded{prefix[:tagBytes+valueBytes]}, content...)...))
	}
}

// prototypeOf returns an empty message of the type that the field f holds.
func (o *jsonObject) prototypeOf(f protoreflect.FieldDescriptor) protoreflect.Message {
	if !f.IsList() {
		return o.prototype.Get(f).Message()
	}
	if o.item == nil {
		o.item = o.prototype.NewField(f).List().NewElement().Message()
	}
	return o.item
}

// begin writes what comes before a value of f: a comma if the value continues the open array, and
// otherwise the field's name, with a bracket if it is repeated.
func (o *jsonObject) begin(f protoreflect.FieldDescriptor) {
	if f == o.list {
		o.print(",")
		return
	}
	o.separate()
	o.print(`"`)
	o.print(string(f.Name()))
	o.print(`":`)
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
		o.list, o.item = nil, nil
		o.print("]")
	}
}

// base64 writes content as a JSON string in base64.
func (o *jsonObject) base64(content encoded) {
	o.print(`"`)
	defer o.print(`"`)
	// A streaming encoder costs more than a short key does.
	if len(content) == 1 && len(content[0]) <= o.w.Size()/4 {
		o.write(base64.StdEncoding.AppendEncode(o.w.AvailableBuffer(), content[0]))
		return
	}
	encoder := base64.NewEncoder(base64.StdEncoding, o.w)
	for i := 0; i < len(content) && o.err == nil; i++ {
		_, o.err = encoder.Write(content[i])
	}
	if o.err == nil {
		o.err = encoder.Close()
	}
}

// scalar writes one small encoded field, such as a number. It translates a message that has only
// this field, and writes the text between the braces. A field with its default value gives "{}",
// and is left out. Of a repeated field it writes the text between the brackets, which continues
// the array.
func (o *jsonObject) scalar(f protoreflect.FieldDescriptor, field []byte) {
	var text []byte
	text, o.err = translate(o.prototype, field)
	switch {
	case len(text) <= len("{}"):
	case f.IsList():
		o.begin(f)
		o.write(text[bytes.IndexByte(text, '[')+1 : len(text)-len("]}")])
	default:
		o.separate()
		o.write(text[1 : len(text)-1])
	}
}

// peek returns the first n bytes, or all if there are fewer. e has at least one slice.
func (e encoded) peek(n int) (head []byte) {
	if len(e) == 1 || len(e[0]) >= n {
		return e[0][:min(n, len(e[0]))]
	}
	for i := 0; i < len(e) && len(head) < n; i++ {
		head = append(head, e[i][:min(len(e[i]), n-len(head))]...)
	}
	return head
}

// cut removes the first n bytes, and returns them without a copy.
func (e *encoded) cut(n int) (head encoded) {
	for i, left := 0, n; left > 0 && i < len(*e); i++ {
		part := (*e)[i][:min(left, len((*e)[i]))]
		head = append(head, part)
		left -= len(part)
	}
	e.skip(n)
	return head
}

// skip removes the first n bytes.
func (e *encoded) skip(n int) {
	for n > 0 && len(*e) > 0 {
		first := (*e)[0]
		taken := min(n, len(first))
		n -= taken
		(*e)[0] = first[taken:]
		if taken == len(first) {
			*e = (*e)[1:]
		}
	}
}
