package rmb

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"syscall"
	"time"
)

const (
	filesOutKey = "rmb:files-out"
	// A slow gateway hashes and syncs a file at this speed. A timeout grows by the time that this takes.
	checkedBytesPerSecond = 10_000_000
	firstStart            = 3 * time.Second // a new gateway names its directory just after its Redis has started
	stepBytes             = 1 << 20
	reserveBytesMax       = 4 << 30

	noFilesText  = "no gateway that takes files has run on this Redis: start it, or upgrade it to 0.11.0. With your own Redis, or as root in a home directory, also set `files`"
	noRightText  = "this Redis user may not read " + filesOutKey + ": upgrade the gateway to 0.11.0, or allow the user that key"
	noAccessText = "set the gateway's `files` to a directory with this user's group and mode 2750, and restart the gateway. A container must mount it at the same path"
)

// exchangeWithFile sends a message with a copy of a file. It deletes the copy, unless a gateway may still take it.
func (c *Client) exchangeWithFile(ctx context.Context, r *request, path string) ([]response, error) {
	copyPath, err := c.handOver(ctx, r, path)
	if err != nil {
		return nil, err
	}
	responses, err := c.exchange(ctx, r)
	var failure *Error
	if !errors.As(err, &failure) || !failure.MayHaveRun {
		os.Remove(copyPath)
	}
	return responses, err
}

// handOver copies a file into the gateway's directory, and extends the request's time.
func (c *Client) handOver(ctx context.Context, r *request, path string) (string, error) {
	c.exchanges.RLock()
	defer c.exchanges.RUnlock()
	if c.open.Err() != nil {
		return "", interrupted(c.open, false)
	}
	ctx, release := endAfter(ctx, c.open, 0)
	defer release()
	source, before, err := openRegular(path)
	if err != nil {
		return "", err
	}
	defer source.Close()
	directory, err := c.outDirectory(ctx, r.expires)
	if err != nil {
		return "", err
	}
	began, size := time.Now(), before.Size()
	copyPath := filepath.Join(directory, r.ref)
	if err := copyFile(ctx, source, copyPath, size); err != nil {
		os.Remove(copyPath)
		return "", copyFailure(err, directory)
	}
	if after, err := source.Stat(); err != nil || after.Size() != size || !after.ModTime().Equal(before.ModTime()) {
		os.Remove(copyPath)
		return "", invalid(path + " has changed while it was copied: finish the file first, or send a copy of it")
	}
	r.fields["file"] = r.ref
	r.expires = r.expires.Add(time.Since(began) + time.Duration(size/checkedBytesPerSecond)*time.Second)
	return copyPath, nil
}

func openRegular(path string) (*os.File, os.FileInfo, error) {
	status, err := os.Stat(path) // to open a pipe would block
	if err != nil {
		return nil, nil, unreadable(err)
	}
	if !status.Mode().IsRegular() {
		return nil, nil, invalid(path + " is not a regular file: write its content to one, or pack it into an archive")
	}
	file, err := os.Open(path)
	if err != nil {
		return nil, nil, unreadable(err)
	}
	return file, status, nil
}

// outDirectory returns the directory in which the gateway takes files. It waits for a restarting gateway.
func (c *Client) outDirectory(ctx context.Context, deadline time.Time) (string, error) {
	ctx, cancel := context.WithDeadline(ctx, deadline)
	defer cancel()
	var empty time.Duration
	for {
		reply, err := c.outbox.link.do(ctx, "GET", filesOutKey)
		if directory, isSet := reply.(string); isSet {
			return directory, nil
		}
		switch {
		case hasRedisCode(err, "NOPERM"):
			return "", rejected(codeForbidden, noRightText)
		case isPermanent(err):
			return "", unavailable(err)
		case err == nil:
			empty += shortPause
		}
		if empty <= firstStart && pause(ctx, shortPause) {
			continue
		}
		if err != nil || ctx.Err() == context.Canceled {
			return "", notSent(ctx, fmt.Sprint("cannot use the gateway's Redis: ", err))
		}
		return "", rejected(codeOldGateway, noFilesText)
	}
}

func copyFile(ctx context.Context, source io.Reader, copyPath string, size int64) error {
	target, err := os.OpenFile(copyPath, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	defer target.Close()
	if err := target.Chmod(0o644); err != nil { // the gateway may be another user; the directory keeps the rest out
		return err
	}
	chunk := make([]byte, stepBytes)
	for ctx.Err() == nil {
		if err := checkRoom(filepath.Dir(copyPath), size); err != nil { // other programs write too
			return err
		}
		count, err := source.Read(chunk)
		if err == io.EOF {
			return target.Close()
		}
		if err != nil {
			return unreadable(err)
		}
		if _, err := target.Write(chunk[:count]); err != nil {
			return err
		}
		if size -= int64(count); size < 0 {
			size = 0
		}
	}
	return notSent(ctx, "the file was still being copied")
}

// checkRoom rejects what the gateway would reject, before the copy takes the room that Redis needs.
func checkRoom(directory string, size int64) error {
	total, free := diskBytes(directory)
	reserve := total / 10
	if reserve > reserveBytesMax {
		reserve = reserveBytesMax
	}
	switch sizeMax := (total - reserve) / 2; {
	case total == 0: // unknown
	case size > sizeMax:
		limit := fmt.Sprintf("the disk of %s takes files of at most %d bytes", directory, sizeMax)
		return rejected(codeNeverFits, limit+": set the gateway's `files` to a directory on a larger disk")
	case size > free-reserve:
		return syscall.ENOSPC
	}
	return nil
}

func copyFailure(err error, directory string) error {
	var known *Error
	switch {
	case errors.As(err, &known):
		return known
	case errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT):
		return rejected(codeNoRoom, "the disk of "+directory+" has no room for the file: free some, or send it again later")
	}
	return rejected(codeForbidden, fmt.Sprintf("cannot write to %s (%v): %s", directory, err, noAccessText))
}

func unreadable(cause error) *Error {
	return &Error{Code: codeInvalid, Message: "cannot read the file: " + cause.Error(), cause: cause}
}

func rejected(code int64, reason string) *Error {
	return &Error{Code: code, Message: "the message was not sent: " + reason}
}
