package rmb

import (
	"encoding/base64"
	"encoding/json"
	"strings"
)

// Payload is the content of a request or a result.
//
// Where this package takes a payload of any type, nil is empty, a []byte or a Payload is sent as it is,
// and everything else, including a string, is sent as JSON.
type Payload struct {
	Data        []byte `json:"dat"`
	ContentType string `json:"shm"`
}

// Text returns a payload of plain text.
func Text(text string) Payload {
	return Payload{[]byte(text), "text/plain; charset=utf-8"}
}

// Decode parses the payload as JSON. An empty payload leaves target unchanged.
func (p Payload) Decode(target any) error {
	if len(p.Data) == 0 {
		return nil
	}
	return json.Unmarshal(p.Data, target)
}

// String returns the payload as text.
func (p Payload) String() string {
	return string(p.Data)
}

// parseEntry decodes a list entry. A gateway's last field, `json`, only repeats the payload, and is skipped.
func parseEntry(entry string, target any) error {
	if at := strings.Index(entry, `,"json":`); at >= 0 && strings.HasPrefix(entry, `{"ver":1,"ref":`) {
		entry = entry[:at] + "}"
	}
	return json.Unmarshal([]byte(entry), target)
}

// message is a request or a response for one of the gateway's lists.
type message map[string]any

// content is a payload to send.
type content struct {
	Payload
	isJSON bool // encoded here, so that it can travel in the short form
}

func contentOf(value any) (content, error) {
	switch value := value.(type) {
	case nil:
		return content{}, nil
	case []byte:
		return content{Payload: Payload{value, "application/octet-stream"}}, nil
	case Payload:
		return content{Payload: value}, nil
	}
	text, err := json.Marshal(value)
	if err != nil {
		return content{}, invalid("cannot encode the payload: " + err.Error())
	}
	return content{Payload{text, "application/json"}, true}, nil
}

func (c content) message() message {
	if c.isJSON {
		return message{"json": json.RawMessage(c.Data)}
	}
	fields := message{"ver": 1, "now": 0, "dat": base64.StdEncoding.EncodeToString(c.Data)}
	if c.ContentType != "" {
		fields["shm"] = c.ContentType
	}
	return fields
}

func (m message) encode() []byte {
	entry, _ := json.Marshal(m) // only the payload can fail, and contentOf has encoded it
	return entry
}
