//go:build !linux && !darwin

package rmb

// diskBytes leaves the check of the disk to the gateway.
func diskBytes(string) (total, free int64) { return 0, 0 }
