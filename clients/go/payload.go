package rmb

import (
	"encoding/base64"
	"encoding/json"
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

// message is a request or a response for one of the gateway's lists.
type message map[string]any

func newMessage(payload any) (message, error) {
	switch payload := payload.(type) {
	case nil:
		return newMessage(Payload{})
	case []byte:
		return newMessage(Payload{payload, "application/octet-stream"})
	case Payload:
		fields := message{"ver": 1, "now": 0, "dat": base64.StdEncoding.EncodeToString(payload.Data)}
		if payload.ContentType != "" {
			fields["shm"] = payload.ContentType
		}
		return fields, nil
	}
	text, err := json.Marshal(payload)
	if err != nil {
		return nil, invalid("cannot encode the payload: " + err.Error())
	}
	return message{"json": json.RawMessage(text)}, nil
}

func (m message) encode() []byte {
	entry, _ := json.Marshal(m) // only the payload can fail, and newMessage has encoded it
	return entry
}
