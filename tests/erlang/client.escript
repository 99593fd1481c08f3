#!/usr/bin/env escript
%%! +S 1 +sbwt none -kernel logger_level critical
%% Uses eetcd, the client of RabbitMQ and EMQX, on a member at 127.0.0.1:2379. That client decodes one message for each DATA
%% frame, and depends on the order of the trailers and on the time of the headers. A failed match ends the script with an error.
-mode(compile).

-define(PATIENCE_MS, 30000).
-define(WRITES, 60).

main([]) ->
    {ok, _} = application:ensure_all_started(eetcd),
    {ok, _} = eetcd:open(member, ["127.0.0.1:2379"]),
    watch_sees_concurrent_writes(),
    watch_begins_in_the_past(),
    candidate_learns_of_its_election(),
    observer_begins_without_a_leader().

watch_sees_concurrent_writes() ->
    {ok, Watch, _} = eetcd_watch:watch(member, prefix("/live/")),
    Put = fun(Number) -> {ok, _} = eetcd_kv:put(member, "/live/" ++ integer_to_list(Number), "v") end,
    [spawn_link(fun() -> Put(Number) end) || Number <- lists:seq(1, ?WRITES)],
    receive_events(Watch, ?WRITES).

watch_begins_in_the_past() ->
    {ok, Watch, _} = eetcd_watch:watch(member, eetcd_watch:with_start_revision(prefix("/live/"), 1)),
    receive_events(Watch, ?WRITES).

candidate_learns_of_its_election() ->
    {ok, Campaign} = eetcd_election:campaign_request(member, <<"first">>, lease(), <<"me">>),
    {ok, #{campaign := #{}}} = next(fun eetcd_election:campaign_response/2, Campaign).

observer_begins_without_a_leader() ->
    {ok, #{leader := election_no_leader} = Observer} = eetcd_election:observe(member, <<"second">>, 1000),
    {ok, _} = eetcd_election:campaign(member, <<"second">>, lease(), <<"me">>),
    receive
        {gun_data, _, _, _, _} = Data -> {ok, #{leader := #{value := <<"me">>}}} = eetcd_election:observe_stream(Observer, Data)
    after ?PATIENCE_MS -> error(no_leader)
    end.

prefix(Key) -> eetcd_watch:with_prefix(eetcd_watch:with_key(eetcd_watch:new(), Key)).

lease() ->
    {ok, #{'ID' := Id}} = eetcd_lease:grant(member, 600),
    Id.

receive_events(_, 0) -> ok;
receive_events(Watch, Missing) when Missing > 0 ->
    case next(fun eetcd_watch:watch_stream/2, Watch) of
        {ok, Next, #{events := Events}} -> receive_events(Next, Missing - length(Events));
        {more, Next} -> receive_events(Next, Missing)
    end.

%% Gives the messages of this process to a function of the client, until one belongs to its stream.
next(Read, Stream) ->
    receive
        Message ->
            case Read(Stream, Message) of
                unknown -> next(Read, Stream);
                Result -> Result
            end
    after ?PATIENCE_MS -> error(no_response)
    end.
