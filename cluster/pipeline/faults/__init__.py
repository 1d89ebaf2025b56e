"""Request faults: rules that make single client requests fail. Decision: docs/decisions/0126-request-faults.md.

A protocol sets `ClientProtocol.fault_support`, and asks for a fault between the admission and the execution:

    if (injector := pipeline.fault_injector) is not None and (fault := await injector.choose(request)) is not None:
        ...    # call `effects.inject`, or produce a fault of the protocol's own

`http.py` does this for the REST and AWS APIs. The injector exists only while there are rules, or while the request log
records hints for `orrery explore`, and the pipeline is active for as long.
"""
