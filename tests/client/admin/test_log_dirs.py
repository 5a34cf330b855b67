"""The totals of a broker with several log directories, as Apache Kafka reports them."""

from kbroker.client.admin.log_dirs import DiskUse, _summed
from kbroker.errors import ErrorCode
from kbroker.protocol.messages.cluster import DescribeLogDirsResponse, DescribeLogDirsResult


def test_a_failed_directory_is_not_taken_for_an_empty_one_that_takes_replicas():
    failed = DescribeLogDirsResult(error_code=ErrorCode.KAFKA_STORAGE_ERROR)
    cordoned = DescribeLogDirsResult(total_bytes=100, usable_bytes=10, is_cordoned=True)

    assert DiskUse({}, 100, 10, cordoned=True) == _summed(DescribeLogDirsResponse(results=[failed, cordoned]))
    assert _summed(DescribeLogDirsResponse(results=[failed])) is None
