package rmb

import (
	"fmt"
	"os"
)

const unusableFileText = "the worker cannot read the file (%v): retry the dead letter at the sender. If all files fail, first give the worker the group of the gateway's directory `files`, and mount that at the same path in a container"

// receivedFile is the file of a request. Its Path is empty if there is none.
type receivedFile struct {
	Path string
	Size int64
}

// check fails unless the file can be opened, and has its size. A handler that succeeded without it would lose the file.
func (f receivedFile) check() error {
	if f.Path == "" {
		return nil
	}
	file, err := os.Open(f.Path)
	if err != nil {
		return err
	}
	defer file.Close()
	status, err := file.Stat()
	if err == nil && status.Size() != f.Size {
		return fmt.Errorf("%s has %d bytes instead of %d", f.Path, status.Size(), f.Size)
	}
	return err
}

func (w *worker) unusableFile(cause error, request Request) outcome {
	text := fmt.Sprintf(unusableFileText, cause)
	w.OnError(fmt.Errorf("request %s failed: %s", request.UID, text))
	return failed(codeNoFile, text)
}
