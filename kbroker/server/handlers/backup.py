"""DescribeBackup: the newest whole restore point, and what keeps a newer one from being made."""

from __future__ import annotations

from kbroker.protocol.messages.own import DescribeBackupRequest, DescribeBackupResponse
from kbroker.server.call import Call
from kbroker.server.services import Services


def handle_describe_backup(
    services: Services, call: Call, request: DescribeBackupRequest
) -> DescribeBackupResponse:
    """DescribeBackup: v0.

    Answers from memory, without a request to the bucket.
    """
    if services.backup is None:
        return DescribeBackupResponse()
    status = services.backup.status
    return DescribeBackupResponse(
        url=services.backup.url,
        is_controller=status.is_controller,
        point=status.whole_point,
        point_time_ms=status.whole_point_ms,
        unsaved_ms=int(status.unsaved_seconds * 1000),
        problem=status.problem,
        sweep_problem=status.sweep_problem,
    )
