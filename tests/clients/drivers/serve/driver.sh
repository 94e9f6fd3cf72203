# The driver of `rmb-peer serve`. Its caller is the Python SDK's driver.
[ "$1" = call ] && exec "$PYTHON" caller.py call
exec "$PYTHON" -m rmb_peer serve work --workers "$CONCURRENCY" --lease "$LEASE_SECONDS" --timeout "${TIMEOUT_SECONDS:-600}" \
  --retry-exit-codes 75 --max-attempts 2 ${RETRY_TIMEOUTS:+--retry-timeouts} -- "$PYTHON" -I -S job.py > >(cat) 2>&1
