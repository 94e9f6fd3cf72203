"""The table of behaviours that every library has. Those that end a program come late, which saves starts."""

from tests.clients import calling, connecting, serving, stopping, urls, values

BEHAVIOURS = (
    # call
    calling.json_arrives_unchanged,
    calling.bytes_arrive_unchanged,
    calling.result_can_be_text_or_empty,
    calling.concurrent_calls_get_their_own_results,
    calling.call_times_out,
    calling.cancellation_removes_the_request,
    calling.offline_site_fails_fast,
    # call many
    calling.list_has_one_outcome_per_site,
    calling.group_has_one_outcome_per_member,
    # send
    calling.send_returns_the_receipt,
    calling.repeated_key_is_delivered_once,
    calling.scheduled_message_waits_for_its_time,
    calling.time_beyond_keep_is_rejected,
    # errors
    calling.unknown_site_has_not_run,
    calling.missing_worker_has_not_run,
    calling.error_of_a_service_may_have_run,
    connecting.unconfirmed_push_is_not_repeated,
    connecting.unreachable_redis_has_not_run,
    # serve
    serving.handler_returns_json_bytes_or_nothing,
    serving.one_way_handler_can_return_anything_but_unfinished_work,
    serving.handler_knows_the_caller,
    serving.handler_knows_the_deadline_and_the_trace,
    values.values_have_the_same_bytes,
    values.values_have_the_same_errors,
    serving.errors_of_a_handler_reach_the_caller,
    serving.passed_on_error_may_have_run,
    serving.retry_later_runs_the_job_again,
    serving.named_error_is_retried_up_to_the_limit,
    stopping.cancellation_signals_the_handler,
    stopping.deadline_signals_the_handler,
    stopping.signal_does_not_precede_the_callers_timeout,
    stopping.request_that_starts_late_gets_its_lifetime_again,
    stopping.one_way_message_is_signalled_by_a_cancellation_but_not_by_its_keep,
    serving.worker_takes_one_job_per_free_handler,
    stopping.stopping_worker_holds_no_request_that_it_has_not_started,
    serving.stop_finishes_the_running_jobs,
    stopping.timeout_fails_the_call_and_a_hung_handler_is_reported_and_abandoned,
    stopping.long_lease_outlives_an_outage,
    stopping.lease_outlives_a_batch_of_short_blocking_jobs,
    serving.lease_is_renewed_and_ends_after_a_crash,
    # connection
    connecting.call_waits_for_a_restarting_gateway,
    connecting.url_with_a_socket,
    connecting.exec_leads_a_program_to_its_site,
    connecting.url_with_ipv6,
    urls.urls_mean_the_same,
    connecting.url_with_sentinels_and_replicas,
    # inside an application
    connecting.no_password_is_logged,
    connecting.closed_client_leaves_no_reply_list,
    connecting.sigterm_ends_a_caller_and_leaves_no_reply_list,
    connecting.nothing_runs_without_an_open_client,
)
