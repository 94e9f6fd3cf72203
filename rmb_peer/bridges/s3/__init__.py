"""S3 access for bridges: connection settings, credentials and bucket operations."""
