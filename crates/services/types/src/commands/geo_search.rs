//! Searches for the places in a circle or a box.

use bytes::Bytes;
use slipring_formats::geo::{Point, Shape};
use slipring_service::redis_flags::*;

use super::geo::{place, read_point, read_unit, write_distance, write_point};
use super::set_algebra::STORES;
use super::sorted_ranges::COPIED;
use super::sorted_sets::store;
use crate::call::{Call, Keyword};
use crate::command::{Command, Find, command};
use crate::fault::{Done, SYNTAX, ensure, shown};
use crate::sorted_set::SortedSet;

pub(super) const COMMANDS: &[Command] = &[
    command("georadius", "key longitude latitude radius (M | KM | FT | MI) [WITHCOORD] [WITHDIST] [WITHHASH] [COUNT count [ANY]] [ASC | DESC] [STORE key | STOREDIST key]", WRITE | RO | ACCESS | DENYOOM, |call| search(call, Form::AroundPoint, true), ("3.2.0", "Returns or stores the places around a point."))
        .with(&[(Find::Range(1, 1), READS), (Find::After("STORE", 6), OVERWRITES), (Find::After("STOREDIST", 6), OVERWRITES)]),
    command("georadius_ro", "key longitude latitude radius (M | KM | FT | MI) [WITHCOORD] [WITHDIST] [WITHHASH] [COUNT count [ANY]] [ASC | DESC]", READS, |call| search(call, Form::AroundPoint, false), ("3.2.10", "Returns the places around a point.")),
    command("georadiusbymember", "key member radius (M | KM | FT | MI) [WITHCOORD] [WITHDIST] [WITHHASH] [COUNT count [ANY]] [ASC | DESC] [STORE key | STOREDIST key]", WRITE | RO | ACCESS | DENYOOM, |call| search(call, Form::AroundMember, true), ("3.2.0", "Returns or stores the places around another."))
        .with(&[(Find::Range(1, 1), READS), (Find::After("STORE", 5), OVERWRITES), (Find::After("STOREDIST", 5), OVERWRITES)]),
    command("georadiusbymember_ro", "key member radius (M | KM | FT | MI) [WITHCOORD] [WITHDIST] [WITHHASH] [COUNT count [ANY]] [ASC | DESC]", READS, |call| search(call, Form::AroundMember, false), ("3.2.10", "Returns the places around another.")),
    command("geosearch", "key (FROMMEMBER member | FROMLONLAT (longitude latitude)) (BYRADIUS (radius (M | KM | FT | MI)) | BYBOX (width height (M | KM | FT | MI))) [ASC | DESC] [COUNT count [ANY]] [WITHCOORD] [WITHDIST] [WITHHASH]", READS, |call| search(call, Form::Search, false), ("6.2.0", "Returns the places in a circle or a box.")),
    command("geosearchstore", "destination source (FROMMEMBER member | FROMLONLAT (longitude latitude)) (BYRADIUS (radius (M | KM | FT | MI)) | BYBOX (width height (M | KM | FT | MI))) [ASC | DESC] [COUNT count [ANY]] [STOREDIST]", STORES, |call| search(call, Form::Search, true), ("6.2.0", "Stores the places in a circle or a box.")).with(COPIED),
];

#[derive(Clone, Copy, PartialEq, Eq)]
enum Form {
    AroundPoint,
    AroundMember,
    /// Options give the center and the shape.
    Search,
}

#[derive(Default)]
struct Query<'c> {
    center: Option<Point>,
    /// The option that has named the center.
    center_option: Option<Keyword>,
    /// The shape, and the metres of its unit.
    area: Option<(Shape, f64)>,
    has_distances: bool,
    has_hashes: bool,
    has_points: bool,
    takes_any: bool,
    is_descending: Option<bool>,
    count: Option<usize>,
    destination: Option<&'c Bytes>,
    stores_distances: bool,
}

struct Found {
    member: Bytes,
    score: f64,
    distance: f64,
}

fn center_of(set: &SortedSet<'_>, member: &[u8]) -> Done<Option<Point>> {
    let center = place(set, member)?;
    ensure(center.is_some() || !set.pages.exists, "ERR could not decode requested zset member")
        .map(|()| center)
}

fn circle(call: &Call<'_>, at: usize) -> Done<(Shape, f64)> {
    let radius = call.double_or(at, "ERR need numeric radius")?;
    ensure(radius >= 0.0, "ERR radius cannot be negative")?;
    read_unit(call, at + 1).map(|unit| (Shape::Circle { radius: radius * unit }, unit))
}

fn rectangle(call: &Call<'_>, at: usize) -> Done<(Shape, f64)> {
    let (width, height) =
        (call.double_or(at, "ERR need numeric width")?, call.double_or(at + 1, "ERR need numeric height")?);
    ensure(width >= 0.0 && height >= 0.0, "ERR height or width cannot be negative")?;
    read_unit(call, at + 2).map(|unit| (Shape::Box { width: width * unit, height: height * unit }, unit))
}

impl<'c> Query<'c> {
    fn read(call: &Call<'c>, set: &SortedSet<'_>, form: Form, may_store: bool) -> Done<Self> {
        let mut query = Self::default();
        let mut at = match form {
            Form::AroundPoint => {
                (query.center, query.area) = (Some(read_point(call, 2)?), Some(circle(call, 4)?));
                6
            }
            Form::AroundMember => {
                (query.center, query.area) =
                    (center_of(set, call.word(2))?, set.pages.exists.then(|| circle(call, 3)).transpose()?);
                5
            }
            Form::Search => {
                query.destination = may_store.then(|| call.word(1));
                2 + usize::from(may_store)
            }
        };
        while at < call.len() {
            at += 1 + query.read_option(call, set, at, (form == Form::Search, may_store))?;
        }
        if query.destination.is_some() && (query.has_distances || query.has_hashes || query.has_points) {
            let subject = if form == Form::Search { "GEOSEARCHSTORE" } else { "STORE option in GEORADIUS" };
            return Err(format!(
                "ERR {subject} is not compatible with WITHDIST, WITHHASH and WITHCOORD options"
            )
            .into());
        }
        let parts = [
            (query.center_option.is_some(), "FROMMEMBER or FROMLONLAT"),
            (query.area.is_some(), "BYRADIUS and BYBOX"),
        ];
        if let Some((_, options)) = parts.into_iter().find(|(is_there, _)| form == Form::Search && !is_there)
        {
            return Err(
                format!("ERR exactly one of {options} can be specified for {}", shown(call.word(0))).into()
            );
        }
        ensure(!query.takes_any || query.count.is_some(), "ERR the ANY argument requires COUNT argument")
            .map(|()| query)
    }

    /// Returns the number of the option's arguments.
    fn read_option(
        &mut self,
        call: &Call<'c>,
        set: &SortedSet<'_>,
        at: usize,
        (is_search, may_store): (bool, bool),
    ) -> Done<usize> {
        let option = call.option(at);
        let may_center = is_search && self.center_option.as_ref().is_none_or(|earlier| *earlier == option);
        let is_box = self.area.map(|(shape, _)| matches!(shape, Shape::Box { .. }));
        match (option.as_str(), call.len() - at - 1) {
            ("withdist", _) => self.has_distances = true,
            ("withhash", _) => self.has_hashes = true,
            ("withcoord", _) => self.has_points = true,
            ("any", _) => self.takes_any = true,
            ("asc" | "desc", _) => self.is_descending = Some(option == "desc"),
            ("storedist", _) if is_search && may_store => self.stores_distances = true,
            ("count", 1..) => {
                self.count = Some(
                    usize::try_from(call.integer(at + 1)?)
                        .ok()
                        .filter(|count| *count > 0)
                        .ok_or("ERR COUNT must be > 0")?,
                );
                return Ok(1);
            }
            ("store" | "storedist", 1..) if may_store && !is_search => {
                (self.destination, self.stores_distances) = (Some(call.word(at + 1)), option == "storedist");
                return Ok(1);
            }
            ("frommember", 1..) if may_center => {
                (self.center, self.center_option) = (center_of(set, call.word(at + 1))?, Some(option));
                return Ok(1);
            }
            ("fromlonlat", 2..) if may_center => {
                (self.center, self.center_option) = (Some(read_point(call, at + 1)?), Some(option));
                return Ok(2);
            }
            ("byradius", 2..) if is_search && is_box != Some(true) => {
                return circle(call, at + 1).map(|area| self.area = Some(area)).map(|()| 2);
            }
            ("bybox", 3..) if is_search && is_box != Some(false) => {
                return rectangle(call, at + 1).map(|area| self.area = Some(area)).map(|()| 3);
            }
            _ => return Err(SYNTAX.into()),
        }
        Ok(0)
    }

    fn find(&self, call: &Call<'_>, set: &SortedSet<'_>) -> Done<Vec<Found>> {
        let Some((center, (shape, unit))) = self.center.zip(self.area) else { return Ok(Vec::new()) };
        let (mut found, enough) = (Vec::new(), self.count.filter(|_| self.takes_any).unwrap_or(usize::MAX));
        for scores in shape.ranges(center) {
            let ranks = set.rank_of_score(scores.start as f64, false)?
                ..set.rank_of_score(scores.end as f64, false)?;
            set.each(ranks, false, |member, score| {
                if let Some(metres) = shape
                    .distance_within(center, Point::of_score(score as u64))
                    .filter(|_| found.len() < enough)
                {
                    found.push(Found { member: call.collect(member)?, score, distance: metres / unit });
                }
                Ok(found.len() < enough)
            })?;
        }
        match self.is_descending.or((self.count.is_some() && !self.takes_any).then_some(false)) {
            Some(false) => found.sort_by(|one, other| one.distance.total_cmp(&other.distance)),
            Some(true) => found.sort_by(|one, other| other.distance.total_cmp(&one.distance)),
            None => {}
        }
        found.truncate(self.count.unwrap_or(usize::MAX));
        Ok(found)
    }
}

fn search(call: &mut Call<'_>, form: Form, may_store: bool) -> Done {
    let set = SortedSet::open(call.keys, call.word(1 + usize::from(form == Form::Search && may_store)))?;
    let query = Query::read(call, &set, form, may_store)?;
    let found = query.find(call, &set)?;
    if let Some(key) = query.destination {
        let scored = |one: Found| (one.member, if query.stores_distances { one.distance } else { one.score });
        let members: Vec<_> = found.into_iter().map(scored).collect();
        return store(
            call,
            key,
            &members,
            if form == Form::Search { "geosearchstore" } else { "georadiusstore" },
        );
    }
    let (out, details) = (
        &mut call.out,
        [query.has_distances, query.has_hashes, query.has_points].map(usize::from).iter().sum::<usize>(),
    );
    out.array(found.len());
    for Found { member, score, distance } in found {
        if details > 0 {
            out.array(1 + details);
        }
        out.bulk(&member)?;
        if query.has_distances {
            write_distance(out, distance)?;
        }
        if query.has_hashes {
            out.integer(score as i64);
        }
        if query.has_points {
            write_point(out, Point::of_score(score as u64))?;
        }
    }
    Ok(())
}
