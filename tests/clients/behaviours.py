"""The table of behaviours that every library has. Those that end a program come late, which saves starts."""

from tests.clients import calling, connecting, serving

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
    # errors
    calling.unknown_site_has_not_run,
    calling.error_of_a_service_may_have_run,
    connecting.unconfirmed_push_is_not_repeated,
    connecting.unreachable_redis_has_not_run,
    # serve
    serving.handler_returns_json_bytes_or_nothing,
    serving.one_way_handler_can_return_anything_but_unfinished_work,
    serving.handler_knows_the_caller,
    serving.errors_of_a_handler_reach_the_caller,
    serving.retry_later_runs_the_job_again,
    serving.worker_takes_one_job_per_free_handler,
    serving.stop_finishes_the_running_jobs,
    serving.lease_is_renewed_and_ends_after_a_crash,
    # connection
    connecting.call_waits_for_a_restarting_gateway,
    connecting.url_with_a_socket,
    connecting.exec_leads_a_program_to_its_site,
    connecting.url_with_ipv6,
    connecting.url_with_sentinels_and_replicas,
    # inside an application
    connecting.no_password_is_logged,
    connecting.closed_client_leaves_no_reply_list,
    connecting.sigterm_ends_a_caller_and_leaves_no_reply_list,
    connecting.nothing_runs_without_an_open_client,
)
