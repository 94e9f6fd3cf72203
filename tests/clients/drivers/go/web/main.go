// A web server that passes each request's body to the command `work` at porto.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"log"
	"net"
	"net/http"
	"os"
	"time"

	"rmb-peer/rmb"
)

func main() {
	client, err := rmb.NewClient("")
	if err != nil {
		log.Fatal(err)
	}
	http.HandleFunc("/", func(w http.ResponseWriter, r *http.Request) {
		ctx, cancel := context.WithTimeout(r.Context(), 10*time.Minute)
		defer cancel()
		body, _ := io.ReadAll(r.Body)
		result, err := client.Call(ctx, "porto", "work", json.RawMessage(body), nil)
		var failure *rmb.Error
		if errors.As(err, &failure) {
			http.Error(w, failure.Message, int(failure.Code))
			return
		}
		w.Write(result.Data)
	})
	listener, err := net.Listen("tcp", "127.0.0.1:"+os.Getenv("PORT"))
	if err != nil {
		log.Fatal(err)
	}
	log.Print("listening")
	log.Fatal(http.Serve(listener, nil))
}
